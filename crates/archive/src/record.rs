//! The records that describe moments and copies. A stored record is a line with its format and SHA-256, and
//! then its JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use topology::{Classes, Namespaces, Users};

use crate::{Error, MomentId};

/// The first word of a record. A later layout, or data that this build would misread, needs another number.
const FORMAT: &str = "miraft-archive-1";
const ANY_FORMAT: &str = "miraft-archive-";

/// A piece of data in the archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    /// The path below the cluster's folder.
    pub name: String,
    /// The stored length.
    pub bytes: u64,
    /// The length before compression and encryption.
    pub plain_bytes: u64,
    /// The hash of the stored bytes, in hex digits.
    pub sha256: String,
}

/// The last entry of a group's log that belongs to a moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub term: u64,
    pub index: u64,
}

/// One group's part of a moment or of a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupPart {
    pub place: Place,
    /// The sum of the group's key counts at `place`, which includes keys that have expired but are still stored.
    pub keys: u64,
    /// The data, in order: the log up to `place` for a moment, and the state at `place` for a copy.
    pub objects: Vec<Object>,
}

/// A moment: one place in each group's log, and the tails that lead there from the previous moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MomentRecord {
    pub id: MomentId,
    /// The moment at which the tails begin. Without one there are no tails, and only a copy leads here.
    pub previous: Option<MomentId>,
    pub groups: BTreeMap<u64, GroupPart>,
    /// The [`Settings`], unless they are those of the previous moment.
    pub settings: Option<Object>,
}

/// A complete copy of all groups at a moment. It needs no other record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyRecord {
    pub id: MomentId,
    /// The name that an operator gave to the copy, or empty. The policy deletes no copy with a name.
    pub name: String,
    pub groups: BTreeMap<u64, GroupPart>,
    pub settings: Object,
    /// The public keys for which the coordinator encrypts.
    pub recipients: Vec<String>,
}

/// The part of the cluster state that a restore brings back. Libraries and scripts are in the groups' data.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Settings {
    pub users: Users,
    pub namespaces: Namespaces,
    pub notifications: Classes,
    #[serde(default, skip_serializing_if = "topology::Settings::is_default")]
    pub cluster: topology::Settings,
}

impl MomentRecord {
    pub fn keys(&self) -> u64 {
        keys_of(&self.groups)
    }

    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.groups.values().flat_map(|part| &part.objects).chain(&self.settings)
    }
}

impl CopyRecord {
    pub fn keys(&self) -> u64 {
        keys_of(&self.groups)
    }

    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.groups.values().flat_map(|part| &part.objects).chain([&self.settings])
    }
}

fn keys_of(groups: &BTreeMap<u64, GroupPart>) -> u64 {
    groups.values().map(|part| part.keys).sum()
}

pub(crate) fn sha256(bytes: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn encode(record: &impl Serialize) -> Vec<u8> {
    let json = serde_json::to_string(record).expect("a record serializes to JSON");
    format!("{FORMAT} {}\n{json}", sha256(json.as_bytes())).into_bytes()
}

pub(crate) fn decode<T: DeserializeOwned>(name: &str, stored: &[u8]) -> Result<T, Error> {
    let damaged = || Error::Damaged(name.to_owned());
    let (head, json) =
        str::from_utf8(stored).ok().and_then(|text| text.split_once('\n')).ok_or_else(damaged)?;
    match head.split_once(' ').filter(|(_, hash)| *hash == sha256(json.as_bytes())) {
        Some((FORMAT, _)) => serde_json::from_str(json).map_err(|_| damaged()),
        Some((format, _)) if format.starts_with(ANY_FORMAT) => Err(Error::TooNew(name.to_owned())),
        _ => Err(damaged()),
    }
}
