//! TLS 1.2 and 1.3 over [`BoxIo`](crate::env::BoxIo), with rustls: certificate files that can be replaced while
//! the process runs, both sides of the handshake, and a small certificate authority.
//!
//! Every error is one sentence that names the cause and the next step. This module does not decide what a
//! peer may do.

mod authority;
mod connector;
mod credentials;
mod expiry;
mod handshake;
mod peer;
mod pem;
#[cfg(test)]
mod tests;
mod verifier;

pub use authority::{Authority, IssueError, Subject};
pub use connector::Connector;
pub use credentials::{ClientAuth, Credentials, Files};
pub use expiry::Expiry;
pub use handshake::{
    FIRST_BYTE, Greeting, HANDSHAKE_TIMEOUT, HandshakeError, Secured, greeting, greeting_without_timeout,
    handshakes,
};
pub use peer::{Peer, Role, date};
pub use pem::LoadError;

/// Returns the cryptography of ring, which builds with only a C compiler.
// rustls deprecates it because it has no post-quantum key exchange.
#[allow(deprecated)]
fn provider() -> std::sync::Arc<rustls::crypto::CryptoProvider> {
    rustls::crypto::ring::default_provider().into()
}
