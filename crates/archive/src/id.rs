//! The ids of moments, which sort by time.

use std::{fmt, str::FromStr};

use chrono::{DateTime, NaiveDateTime, Utc};
use serde::{Deserialize, Serialize};

const ID_TIME: &str = "%Y%m%dT%H%M%S%.3fZ";

/// The id of a moment, written as `20261225T215703.118Z-0000ab12`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct MomentId {
    /// The group time of the moment, in Unix milliseconds.
    pub time_ms: u64,
    /// A random number that separates moments of the same time.
    pub nonce: u32,
}

fn utc(time_ms: u64) -> DateTime<Utc> {
    DateTime::from_timestamp_millis(time_ms.cast_signed()).unwrap_or_default()
}

impl fmt::Display for MomentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}", utc(self.time_ms).format(ID_TIME), self.nonce)
    }
}

impl FromStr for MomentId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (time, nonce) = text.split_once('-')?;
            let time = NaiveDateTime::parse_from_str(time, ID_TIME).ok()?.and_utc();
            let time_ms = time.timestamp_millis().try_into().ok()?;
            Some(Self { time_ms, nonce: u32::from_str_radix(nonce, 16).ok()? })
        };
        parse().filter(|id| id.to_string() == text).ok_or("not the id of a moment")
    }
}

impl From<MomentId> for String {
    fn from(id: MomentId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for MomentId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_has_exactly_one_spelling() {
        let id = MomentId { time_ms: 1_798_235_823_118, nonce: 0xab12 };
        assert_eq!(id.to_string(), "20261225T215703.118Z-0000ab12");
        assert_eq!(id.to_string().parse(), Ok(id));
        for wrong in ["", "none", "20261225T215703.118Z-ab12", "20261225T215703.118Z-0000ab12.bak"] {
            assert!(wrong.parse::<MomentId>().is_err(), "{wrong}");
        }
    }
}
