//! The clients that Miraft itself uses: one for the leader of a group, and one for RESP.
//!
//! Both get the network and randomness from their callers, so they run in the simulation too.

mod connection;
mod leader;
mod search;

pub use self::{
    connection::{Connection, Element, Limits, Reply, TLS_REQUIRED},
    leader::{LeaderTracker, hinted_leader, replica_after},
    search::LeaderSearch,
};
