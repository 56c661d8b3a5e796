//! The cluster's shared secret, and the handshake in which both sides prove that they know it without sending
//! it.
//!
//! ```text
//! client: "miraft-1", nonce C (16 bytes)
//! server: "miraft-1", nonce S (16 bytes)     or "need-tls"
//! client: HMAC-SHA256(secret, "client" C S)
//! server: HMAC-SHA256(secret, "server" C S)  or 32 zero bytes if the client's proof is wrong
//! ```
//!
//! The server proves second, so a stranger who connects gets nothing to test guesses against. The handshake
//! names no address, and does not protect the bytes that follow it (ADR 37).

use std::{fmt, io};

use ring::hmac;
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

use crate::{
    host::{BoxIo, Entropy},
    tls::HANDSHAKE_TIMEOUT,
};

const HELLO: [u8; 8] = *b"miraft-1";
const NEED_TLS: [u8; 8] = *b"need-tls";
/// The first byte of the handshake, which differs from those of TLS and HTTP/2.
pub(super) const FIRST_BYTE: u8 = HELLO[0];
const NONCE_BYTES: usize = 16;
const PROOF_BYTES: usize = 32;
/// The minimum length of a secret. Someone who records a handshake can test guesses at leisure.
const SECRET_BYTES_MIN: usize = 16;

type Nonce = [u8; NONCE_BYTES];

/// A secret of at least 16 bytes, which neither `Debug` nor `--dump-config` shows.
#[derive(Clone, PartialEq, Eq, Serialize)]
pub struct Secret(String);

/// The reason why the handshake of the secret failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum SecretError {
    #[error("the connection ended during the handshake ({0}): look into the peer's log")]
    Disconnected(#[from] io::Error),
    #[error("the peer did not finish the handshake in time: check the network and the peer's load")]
    Timeout,
    #[error("the peer has no cluster_secret: set it on both sides or on neither")]
    Missing,
    #[error("the peer has a different cluster_secret: give every process the same one")]
    Wrong,
    #[error("{}", super::NEEDS_TLS)]
    NeedsTls,
}

impl Secret {
    /// Creates a secret from text, without a byte order mark and the white space around it.
    pub fn new(text: &str) -> Result<Self, &'static str> {
        match text.trim_start_matches('\u{feff}').trim() {
            text if text.len() >= SECRET_BYTES_MIN => Ok(Self(text.to_owned())),
            _ => Err("a secret needs at least 16 characters: make one with `openssl rand -hex 32`"),
        }
    }

    /// Performs the client's side of the handshake.
    pub(super) async fn prove(&self, io: &mut BoxIo, entropy: &dyn Entropy) -> Result<(), SecretError> {
        in_time(async {
            let client = send_hello(io, entropy).await?;
            let nonces = [client, read_hello(io).await?];
            send(io, hmac::sign(&self.key(), &message("client", nonces)).as_ref()).await?;
            self.verify("server", nonces, read(io).await?)
        })
        .await
    }

    /// Performs the server's side of the handshake, with the one of the `valid` secrets that the client knows.
    pub(super) async fn challenge(
        valid: &[Self],
        io: &mut BoxIo,
        entropy: &dyn Entropy,
    ) -> Result<(), SecretError> {
        in_time(async {
            let client = read_hello(io).await?;
            let nonces = [client, send_hello(io, entropy).await?];
            let proof = read(io).await?;
            let Some(shared) = valid.iter().find(|secret| secret.verify("client", nonces, proof).is_ok())
            else {
                send(io, &[0; PROOF_BYTES]).await?;
                return Err(SecretError::Wrong);
            };
            Ok(send(io, hmac::sign(&shared.key(), &message("server", nonces)).as_ref()).await?)
        })
        .await
    }

    /// Checks a proof in constant time.
    fn verify(&self, side: &str, nonces: [Nonce; 2], proof: [u8; PROOF_BYTES]) -> Result<(), SecretError> {
        hmac::verify(&self.key(), &message(side, nonces), &proof).map_err(|_| SecretError::Wrong)
    }

    pub(super) fn key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, self.0.as_bytes())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Secret(hidden)")
    }
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Serde's own message about a value of another type would quote the value.
        let text =
            String::deserialize(deserializer).map_err(|_| D::Error::custom("a secret must be in quotes"))?;
        Self::new(&text).map_err(D::Error::custom)
    }
}

/// Tells a client that began the handshake on a plain connection that it must use TLS.
pub(super) async fn demand_tls(io: &mut BoxIo) -> Result<(), SecretError> {
    in_time(async {
        read_hello(io).await?;
        Ok(send(io, &NEED_TLS).await?)
    })
    .await
}

fn message(side: &str, [client, server]: [Nonce; 2]) -> Vec<u8> {
    [side.as_bytes(), &client, &server].concat()
}

async fn send_hello(io: &mut BoxIo, entropy: &dyn Entropy) -> io::Result<Nonce> {
    let mut nonce = [0; NONCE_BYTES];
    entropy.fill_secret(&mut nonce);
    send(io, &[&HELLO[..], &nonce].concat()).await.map(|()| nonce)
}

async fn read_hello(io: &mut BoxIo) -> Result<Nonce, SecretError> {
    match read(io).await? {
        HELLO => Ok(read(io).await?),
        NEED_TLS => Err(SecretError::NeedsTls),
        // A server without a secret begins HTTP/2.
        _ => Err(SecretError::Missing),
    }
}

async fn send(io: &mut BoxIo, bytes: &[u8]) -> io::Result<()> {
    io.write_all(bytes).await?;
    io.flush().await
}

async fn read<const N: usize>(io: &mut BoxIo) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    io.read_exact(&mut bytes).await.map(|_| bytes)
}

async fn in_time(handshake: impl Future<Output = Result<(), SecretError>>) -> Result<(), SecretError> {
    timeout(HANDSHAKE_TIMEOUT, handshake).await.unwrap_or(Err(SecretError::Timeout))
}
