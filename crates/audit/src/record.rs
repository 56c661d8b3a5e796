//! One record of the trail, and its form as a line of JSON.

use std::net::SocketAddr;

use chrono::{DateTime, SecondsFormat};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

/// The most bytes of a name, and of the details of an action.
const NAME_BYTES_MAX: usize = 256;
/// The name that is recorded for a login as a user that does not exist. Clients put passwords there by mistake.
pub const UNKNOWN_USER: &[u8] = b"(unknown)";
const DETAILS_BYTES_MAX: usize = 2048;
/// The action of a record that stands for missing ones.
const DROPPED: &str = "dropped";

/// A kind of records, which is bounded apart from the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Class {
    /// An administrative or destructive act.
    Admin,
    /// Such an act that its user was not allowed.
    Denied,
    FailedLogin,
    Login,
    /// A write to one of the chosen keys.
    Write,
}

impl Class {
    pub const ALL: [Self; 5] = [Self::Admin, Self::Denied, Self::FailedLogin, Self::Login, Self::Write];

    pub fn name(self) -> &'static str {
        ["admin", "denied", "failed-login", "login", "write"][self as usize]
    }
}

/// The interface through which an act has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Via {
    Resp,
    Script,
    Grpc,
    Console,
    CommandLine,
    /// The trail itself, which tells of dropped records.
    Trail,
}

impl Via {
    pub fn name(self) -> &'static str {
        ["resp", "script", "grpc", "console", "command-line", "trail"][self as usize]
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    Ok,
    Failed,
    /// The act takes long, and is recorded at its beginning.
    Begun,
    /// The act may or may not have taken effect.
    Unknown,
}

impl Outcome {
    pub fn name(self) -> &'static str {
        ["ok", "failed", "begun", "unknown"][self as usize]
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The Unix milliseconds at which the act began.
    #[serde(rename = "time", serialize_with = "write_time", deserialize_with = "read_time")]
    pub time_ms: u64,
    pub class: Class,
    pub via: Via,
    pub user: String,
    /// The host and port from which the act has come.
    pub address: String,
    /// The host and port of the process that has recorded it.
    pub server: String,
    /// The name of the machine on which `address` is a loopback address; otherwise empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub machine: String,
    pub action: String,
    pub details: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub db: Option<u8>,
    pub outcome: Outcome,
    /// The code of the error. Its text could repeat a secret.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
    /// The number of acts that the record stands for.
    pub count: u64,
    /// The id that the sender has given to the record. A record that was sent twice has the same one.
    pub id: String,
    /// The records of one class that one run of a meta node has taken first, and the place among them, counted from 1.
    pub sequence: String,
    pub number: u64,
}

impl Record {
    /// Returns the record of a successful act, about which nothing else is known yet.
    pub fn new(time_ms: u64, class: Class, via: Via, action: impl Into<String>) -> Self {
        Self {
            time_ms,
            class,
            via,
            user: String::new(),
            address: String::new(),
            server: String::new(),
            machine: String::new(),
            action: action.into(),
            details: String::new(),
            db: None,
            outcome: Outcome::Ok,
            error: String::new(),
            count: 1,
            id: String::new(),
            sequence: String::new(),
            number: 0,
        }
    }

    pub fn failed(self, error: impl Into<String>) -> Self {
        Self { outcome: Outcome::Failed, error: error.into(), ..self }
    }

    /// Returns the record that stands for `count` missing ones of a class.
    pub fn dropped(time_ms: u64, class: Class, count: u64, details: String) -> Self {
        Self { count, details, outcome: Outcome::Unknown, ..Self::new(time_ms, class, Via::Trail, DROPPED) }
    }

    pub fn is_of_dropped(&self) -> bool {
        self.via == Via::Trail
    }

    /// Cuts each text to its limit.
    pub(crate) fn bounded(mut self) -> Self {
        let names = [&mut self.user, &mut self.address, &mut self.server, &mut self.action, &mut self.error];
        let names = names
            .into_iter()
            .chain([&mut self.machine, &mut self.id, &mut self.sequence])
            .map(|it| (it, NAME_BYTES_MAX));
        for (text, most) in names.chain([(&mut self.details, DETAILS_BYTES_MAX)]) {
            if text.len() > most {
                *text = format!("{}…", &text[..text.floor_char_boundary(most - '…'.len_utf8())]);
            }
        }
        self
    }

    /// Returns the host of the address.
    pub(crate) fn host(&self) -> &str {
        self.address.rsplit_once(':').map_or(&self.address, |(host, _)| host)
    }

    /// Names this machine if the act has come from a loopback address, which every machine has.
    pub fn name_machine(&mut self) {
        if self.address.parse::<SocketAddr>().is_ok_and(|address| address.ip().to_canonical().is_loopback()) {
            self.machine = daemon::usage::host_name();
        }
    }

    /// Returns the place from which the act has come, for people.
    pub fn place(&self) -> String {
        if self.machine.is_empty() {
            self.address.clone()
        } else {
            format!("{} on {}", self.address, self.machine)
        }
    }

    /// Returns the error as it is shown after the outcome, which has said "failed" already.
    pub fn shown_error(&self) -> &str {
        self.error.strip_prefix("failed ").unwrap_or(&self.error)
    }

    pub fn line(&self) -> String {
        serde_json::to_string(self).expect("a record has a JSON form")
    }

    pub fn parse(line: &str) -> Option<Self> {
        serde_json::from_str(line).ok()
    }
}

/// Returns the beginning of a client's bytes as text. Bytes that are not UTF-8 become `\xNN`.
pub fn text_of(bytes: &[u8]) -> String {
    let start = &bytes[..bytes.len().min(NAME_BYTES_MAX)];
    let chunks =
        start.utf8_chunks().map(|chunk| format!("{}{}", chunk.valid(), chunk.invalid().escape_ascii()));
    chunks.chain((start.len() < bytes.len()).then(|| "…".to_owned())).collect()
}

/// Formats Unix milliseconds by RFC 3339.
pub(crate) fn time_text(time_ms: u64) -> String {
    let time = DateTime::from_timestamp_millis(time_ms.cast_signed()).unwrap_or_default();
    time.to_rfc3339_opts(SecondsFormat::Millis, true)
}

fn write_time<S: Serializer>(time_ms: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&time_text(*time_ms))
}

fn read_time<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    let time = DateTime::parse_from_rfc3339(&String::deserialize(deserializer)?).map_err(D::Error::custom)?;
    time.timestamp_millis().try_into().map_err(D::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_stays_on_one_bounded_line() {
        let name = [b"a\n\"}\r<b>\xff", "ä".repeat(9000).as_bytes()].concat();
        let details = "ä".repeat(9000);
        let record =
            Record { user: text_of(&name), details, ..Record::new(1500, Class::Admin, Via::Resp, "X") };
        let line = record.clone().bounded().line();
        assert!(line.starts_with(
            r#"{"time":"1970-01-01T00:00:01.500Z","class":"admin","via":"resp","user":"a\n\"}\r<b>\\xffä"#
        ));
        assert!(!line.contains('\n') && line.len() < 3000, "{line}");
        assert_eq!(Record::parse(&line), Some(record.bounded()));
    }
}
