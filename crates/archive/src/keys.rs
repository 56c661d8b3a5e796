//! Encrypts data in the `age` format. Storage nodes only have public keys, so they cannot read what they wrote.
//!
//! New keys are post-quantum keys. The classic X25519 keys of `age-keygen` work too.

#![allow(deprecated, reason = "operators already have classic keys")]

use std::{
    io::{self, Read as _, Write as _},
    sync::Arc,
};

use age::{DecryptError, Decryptor, Encryptor, pq, secrecy::ExposeSecret as _, x25519};

use crate::Error;

const MAGIC: &[u8] = b"age-encryption.org/";
const POST_QUANTUM_PREFIX: &str = "age1pq1";
const SECRET_PREFIX: &str = "AGE-SECRET-KEY-";

/// Returns a new secret key and its public key, in the text forms of `age-keygen`.
pub fn generate_key() -> (String, String) {
    let secret = pq::Identity::generate();
    (secret.to_string().expose_secret().to_owned(), secret.to_public().to_string())
}

/// The public keys for which data is encrypted. Without any, data is not encrypted.
#[derive(Clone, Default)]
pub struct Recipients(Vec<Arc<dyn age::Recipient + Send + Sync>>);

impl Recipients {
    /// Parses public keys. The error does not repeat the text, which may be a secret key.
    pub fn parse(keys: &[String]) -> Result<Self, &'static str> {
        let keys: Vec<&str> = keys.iter().map(|key| key.trim()).collect();
        if keys.iter().any(|key| key.starts_with(SECRET_PREFIX)) {
            return Err("contains a secret key; use its public key (age1…)");
        }
        let parse = |key: &&str| -> Option<Arc<dyn age::Recipient + Send + Sync>> {
            match key.parse::<pq::Recipient>() {
                Ok(key) => Some(Arc::new(key)),
                Err(_) => Some(Arc::new(key.parse::<x25519::Recipient>().ok()?)),
            }
        };
        let parsed = keys.iter().map(parse).collect::<Option<_>>();
        let parsed = parsed.ok_or("must be public keys (age1…) such as `miraft backup keygen` prints")?;
        let post_quantum = keys.iter().filter(|key| key.starts_with(POST_QUANTUM_PREFIX)).count();
        if (1..keys.len()).contains(&post_quantum) {
            return Err("mixes post-quantum keys (age1pq1…) with classic ones; use only one kind");
        }
        Ok(Self(parsed))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn seal(&self, plain: Vec<u8>) -> io::Result<Vec<u8>> {
        if self.is_empty() {
            return Ok(plain);
        }
        let encryptor =
            Encryptor::with_recipients(self.0.iter().map(|key| &**key as _)).map_err(io::Error::other)?;
        let mut writer =
            encryptor.wrap_output(Vec::with_capacity(plain.len() + plain.len() / 2048 + 1024))?;
        writer.write_all(&plain)?;
        writer.finish()
    }
}

/// The secret keys with which data is decrypted. Whoever gives one expects encrypted data, so any other is refused.
#[derive(Clone, Default)]
pub struct Identities {
    keys: Vec<Arc<dyn age::Identity + Send + Sync>>,
    allows_unencrypted: bool,
}

impl Identities {
    /// Parses the text of a key file: secret keys, one per line, and comments that begin with `#`.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        let parse = |line: &str| -> Option<Arc<dyn age::Identity + Send + Sync>> {
            match line.parse::<pq::Identity>() {
                Ok(key) => Some(Arc::new(key)),
                Err(_) => Some(Arc::new(line.parse::<x25519::Identity>().ok()?)),
            }
        };
        let keys = lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(parse);
        let keys = keys.collect::<Option<Vec<_>>>().filter(|keys| !keys.is_empty());
        keys.map(|keys| Self { keys, allows_unencrypted: false })
            .ok_or("must contain secret keys (AGE-SECRET-KEY-…) as `miraft backup keygen` writes them")
    }

    /// Sets whether data that is not encrypted is accepted too.
    pub fn allowing_unencrypted(self, allows_unencrypted: bool) -> Self {
        Self { allows_unencrypted, ..self }
    }

    /// Decrypts the object `name`.
    pub(crate) fn open(&self, name: &str, stored: Vec<u8>) -> Result<Vec<u8>, Error> {
        if !stored.starts_with(MAGIC) {
            let is_expected = self.keys.is_empty() || self.allows_unencrypted;
            return if is_expected { Ok(stored) } else { Err(Error::NotEncrypted(name.to_owned())) };
        }
        if self.keys.is_empty() {
            return Err(Error::NeedsKey);
        }
        let decrypt = |decryptor: Decryptor<_>| decryptor.decrypt(self.keys.iter().map(|key| &**key as _));
        let mut reader =
            Decryptor::new_buffered(&stored[..]).and_then(decrypt).map_err(|error| match error {
                DecryptError::NoMatchingKeys => Error::WrongKey,
                _ => Error::Damaged(name.to_owned()),
            })?;
        let mut plain = Vec::with_capacity(stored.len());
        reader.read_to_end(&mut plain).map_err(|_| Error::Damaged(name.to_owned()))?;
        Ok(plain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classic_keys_work_but_not_beside_post_quantum_ones() {
        let secret = x25519::Identity::generate();
        let public = secret.to_public().to_string();
        let sealed = Recipients::parse(std::slice::from_ref(&public)).unwrap().seal(b"data".into()).unwrap();
        let identities = Identities::parse(secret.to_string().expose_secret()).unwrap();
        assert_eq!(identities.open("object", sealed).unwrap(), b"data");
        assert!(Recipients::parse(&[public, generate_key().1]).is_err_and(|cause| cause.contains("mixes")));
    }
}
