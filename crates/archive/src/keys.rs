//! Encrypts data in the `age` format. Storage nodes only have public keys, so they cannot read what they wrote.

use std::io::{self, Read as _, Write as _};

use age::{DecryptError, Decryptor, Encryptor, secrecy::ExposeSecret as _, x25519};

use crate::Error;

const MAGIC: &[u8] = b"age-encryption.org/";
const SECRET_PREFIX: &str = "AGE-SECRET-KEY-";

/// Returns a new secret key and its public key, in the text forms of `age-keygen`.
pub fn generate_key() -> (String, String) {
    let secret = x25519::Identity::generate();
    (secret.to_string().expose_secret().to_owned(), secret.to_public().to_string())
}

/// The public keys for which data is encrypted. Without any, data is not encrypted.
#[derive(Clone, Default)]
pub struct Recipients(Vec<x25519::Recipient>);

impl Recipients {
    /// Parses public keys. The error does not repeat the text, which may be a secret key.
    pub fn parse(keys: &[String]) -> Result<Self, &'static str> {
        let parse = |key: &String| match key.trim() {
            key if key.starts_with(SECRET_PREFIX) => Err("contains a secret key; use its public key (age1…)"),
            key => {
                key.parse().map_err(|_| "must be public keys (age1…) such as `miraft backup keygen` prints")
            }
        };
        keys.iter().map(parse).collect::<Result<_, _>>().map(Self)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn seal(&self, plain: Vec<u8>) -> io::Result<Vec<u8>> {
        if self.is_empty() {
            return Ok(plain);
        }
        let encryptor =
            Encryptor::with_recipients(self.0.iter().map(|key| key as _)).map_err(io::Error::other)?;
        let mut writer =
            encryptor.wrap_output(Vec::with_capacity(plain.len() + plain.len() / 2048 + 1024))?;
        writer.write_all(&plain)?;
        writer.finish()
    }
}

/// The secret keys with which data is decrypted.
#[derive(Clone, Default)]
pub struct Identities(Vec<x25519::Identity>);

impl Identities {
    /// Parses the text of a key file: secret keys, one per line, and comments that begin with `#`.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        let keys = lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::parse);
        let keys = keys.collect::<Result<Vec<_>, _>>().ok().filter(|keys| !keys.is_empty());
        keys.map(Self)
            .ok_or("must contain secret keys (AGE-SECRET-KEY-1…) as `miraft backup keygen` writes them")
    }

    /// Decrypts the object `name`, unless it is not encrypted.
    pub(crate) fn open(&self, name: &str, stored: Vec<u8>) -> Result<Vec<u8>, Error> {
        if !stored.starts_with(MAGIC) {
            return Ok(stored);
        }
        if self.0.is_empty() {
            return Err(Error::NeedsKey);
        }
        let decrypt = |decryptor: Decryptor<_>| decryptor.decrypt(self.0.iter().map(|key| key as _));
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
