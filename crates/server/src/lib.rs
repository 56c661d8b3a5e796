//! `miraft server`: a meta node, a storage node and a proxy in one process. Logs, and prints nothing.
