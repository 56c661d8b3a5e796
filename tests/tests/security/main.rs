//! Tests of users, passwords and TLS.

mod acl;
mod client_tls;
mod cluster_tls;
