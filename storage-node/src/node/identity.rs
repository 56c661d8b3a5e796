//! The identity file of a data directory: its store id, its cluster, and a count of the node's starts.
//!
//! Meta recognizes an older copy of a directory by a start that does not follow the last registered one. A
//! start is therefore written here before it is sent to meta, and a new start is recorded only after meta has
//! accepted the last. However often an older copy is tried, it never reaches a start number that the newer
//! directory has not registered yet.

use std::{io, path::Path};

use anyhow::anyhow;
use daemon::{checked_file, env::Entropy};
use serde::{Deserialize, Serialize};
use topology::Start;

pub const FILE: &str = "identity.json";

/// The content of a data directory's identity file. The store id never changes, and the cluster id is set
/// once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub store_id: u64,
    /// The id of the cluster that the node has joined. Empty until meta has accepted the node.
    pub cluster_id: String,
    /// The node's most recent start. `None` in directories written by earlier builds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<Start>,
    /// True if meta has accepted the most recent start.
    #[serde(default)]
    pub start_accepted: bool,
}

impl Identity {
    /// Creates the identity of a new data directory, with a random store id and its first start.
    pub fn new(entropy: &dyn Entropy) -> Self {
        let start = Some(Start { number: 1, id: random_id(entropy), previous: 0 });
        Self { store_id: random_id(entropy), cluster_id: String::new(), start, start_accepted: false }
    }

    /// Reads the identity file in `dir`. Returns `None` if there is no such file.
    pub fn load(dir: &Path) -> anyhow::Result<Option<Self>> {
        let path = dir.join(FILE);
        checked_file::load(&path).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => {
                anyhow!("{} is damaged ({error}): restore that file", path.display())
            }
            _ => anyhow!("cannot read {} ({error}): let this process read it", path.display()),
        })
    }

    pub fn save(&self, dir: &Path) -> anyhow::Result<()> {
        let path = dir.join(FILE);
        checked_file::save(&path, self).map_err(|error| {
            let path = path.display();
            anyhow!("cannot write {path} ({error}): check that the disk has free space and that this process may write there")
        })
    }

    /// Returns this identity with the next start, which meta has not accepted yet.
    pub fn started_again(&self, entropy: &dyn Entropy) -> Self {
        let last = self.start.unwrap_or_default();
        let start = Some(Start { number: last.number + 1, id: random_id(entropy), previous: last.id });
        Self { start, start_accepted: false, ..self.clone() }
    }

    /// Returns this identity marked as accepted by meta of the cluster `cluster_id`. Fails if it belongs to
    /// another cluster.
    pub fn accepted(&self, cluster_id: &str) -> anyhow::Result<Self> {
        anyhow::ensure!(
            self.cluster_id.is_empty() || self.cluster_id == cluster_id,
            "the data directory belongs to cluster {}, but meta serves cluster {cluster_id}: correct the option \
             `meta` or `data_dir`",
            self.cluster_id
        );
        Ok(Self { cluster_id: cluster_id.to_owned(), start_accepted: true, ..self.clone() })
    }
}

/// Returns the id of the cluster that has accepted the data directory `dir`, if one has.
pub fn cluster_of(dir: &Path) -> Option<String> {
    Some(Identity::load(dir).ok()??.cluster_id).filter(|id| !id.is_empty())
}

/// Returns a random non-zero id of 53 bits, which JSON readers that use doubles represent exactly.
fn random_id(entropy: &dyn Entropy) -> u64 {
    (entropy.next_u64() >> 11).max(1)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use daemon::env::Env;

    use super::*;

    #[test]
    fn directories_of_earlier_builds_are_read_and_read_ours() {
        #[derive(Deserialize)]
        struct Earlier {
            store_id: u64,
            cluster_id: String,
        }
        let dir = tempfile::tempdir().expect("temporary directory");
        assert_eq!(Identity::load(dir.path()).expect("looked"), None);
        fs::write(dir.path().join(FILE), r#"{"store_id": 7, "cluster_id": "c"}"#).expect("written");
        let old = Identity::load(dir.path()).expect("read").expect("there");
        assert_eq!((old.store_id, old.start), (7, None));

        let entropy = Env::real().entropy;
        old.started_again(&*entropy).accepted("c").expect("its cluster").save(dir.path()).expect("saved");
        let new = Identity::load(dir.path()).expect("read").expect("there");
        assert_eq!((new.start.map(|start| start.number), new.start_accepted), (Some(1), true));
        let earlier: Earlier =
            serde_json::from_slice(&fs::read(dir.path().join(FILE)).expect("read")).expect("read");
        assert_eq!((earlier.store_id, earlier.cluster_id.as_str()), (7, "c"));
        assert!(new.accepted("another").is_err());
    }
}
