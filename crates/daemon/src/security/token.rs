//! Tokens, with which standard gRPC tools show that they know the cluster's secret (ADR 62).
//!
//! ```text
//! authorization: Bearer END.PROOF       END: Unix seconds    PROOF: HMAC-SHA256(secret, "admin until END") in hex
//! ```
//!
//! A token does not reveal the secret, but anyone who sees it can use it until its end.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use ring::hmac;

use super::Secret;
use crate::host::Clock;

/// The longest time for which a token is valid, in seconds.
pub const TOKEN_SECONDS_MAX: u64 = 86_400;
/// The seconds by which the clock of a token's maker may be ahead.
const SKEW_SECONDS: u64 = 300;

impl Secret {
    /// Returns a token that is valid until the Unix time `end_s`.
    pub fn token(&self, end_s: u64) -> String {
        let proof = hmac::sign(&self.key(), message(end_s).as_bytes());
        let digits: String = proof.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{end_s}.{digits}")
    }

    fn check_token(&self, header: &[u8], now_s: u64) -> Result<(), &'static str> {
        let (end_s, proof) =
            parse(header).ok_or("the header is no token: send `authorization: Bearer $(miraft token)`")?;
        hmac::verify(&self.key(), message(end_s).as_bytes(), &proof)
            .map_err(|_| "the token was not made with this cluster's secret: give that to `miraft token`")?;
        match (now_s..now_s + TOKEN_SECONDS_MAX + SKEW_SECONDS).contains(&end_s) {
            true => Ok(()),
            false => Err("the token has expired, or a clock is wrong: make a new one with `miraft token`"),
        }
    }
}

fn message(end_s: u64) -> String {
    format!("admin until {end_s}")
}

fn parse(header: &[u8]) -> Option<(u64, Vec<u8>)> {
    let (scheme, token) = str::from_utf8(header).ok()?.split_once(' ')?;
    let (end_s, digits) = token.trim().split_once('.').filter(|_| scheme.eq_ignore_ascii_case("bearer"))?;
    let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    Some((end_s.parse().ok()?, (0..digits.len()).step_by(2).map(byte).collect::<Option<_>>()?))
}

/// The checker of the tokens on one connection.
#[derive(Clone)]
pub struct Tokens {
    secrets: Vec<Secret>,
    clock: Arc<dyn Clock>,
    has_accepted: Arc<AtomicBool>,
}

impl Tokens {
    pub(super) fn new(secrets: Vec<Secret>, clock: Arc<dyn Clock>) -> Self {
        Self { secrets, clock, has_accepted: Arc::default() }
    }

    /// Checks the value of the header `authorization`. The error is a sentence for the caller.
    pub(super) fn check(&self, header: &[u8]) -> Result<(), &'static str> {
        let verdicts =
            self.secrets.iter().rev().map(|secret| secret.check_token(header, self.clock.now_ms() / 1000));
        verdicts.fold(Err("this node has no secret"), Result::or)?;
        self.has_accepted.store(true, Relaxed);
        Ok(())
    }

    pub(super) fn has_accepted(&self) -> bool {
        self.has_accepted.load(Relaxed)
    }
}

impl fmt::Debug for Tokens {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Tokens")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_good_for_one_secret_and_until_its_end() {
        let [own, other] = ["0123456789abcdef", "fedcba9876543210"].map(|text| Secret::new(text).unwrap());
        let is_good =
            |token: &str, now_s| own.check_token(format!("Bearer {token}").as_bytes(), now_s).is_ok();
        let token = own.token(1000);
        assert!(is_good(&token, 1000) && !is_good(&token, 1001));
        let prolonged = token.replacen("1000", "2000", 1);
        let endless = own.token(u64::MAX);
        for wrong in [
            &other.token(1000),
            &prolonged,
            &endless,
            &token[..20],
            "1000.",
            "1000.ä1",
            "0123456789abcdef",
            "",
        ] {
            assert!(!is_good(wrong, 900), "{wrong}");
        }
    }
}
