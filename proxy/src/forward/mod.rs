//! Forwards a client's command to the groups that store its keys.

pub mod blocking;
pub mod namespaces;
pub mod redirect;
