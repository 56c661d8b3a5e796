//! The clients that Miraft itself uses: one for the leader of a group, and one for RESP.
