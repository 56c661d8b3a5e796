//! Reads the replicas of meta and of the groups from the data directories of stopped nodes, and picks the
//! best ones.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, ensure};
use local_cluster::Role;
use meta::recover::StoredMeta;
use storage_node::recover::StoredNode;
use topology::GroupId;

/// A Raft group that can be recovered: meta's own, or a data group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    Meta,
    Group(GroupId),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct StoredReplica {
    /// The data directory that holds this replica.
    pub dir: PathBuf,
    /// The meta node's id, or the replica's id.
    pub id: u64,
    /// The Raft term of the replica's last log entry.
    pub term: u64,
    pub last_index: u64,
    /// The time of the last log entry in milliseconds since the Unix epoch, if recorded.
    pub time_ms: Option<u64>,
    /// The number of keys in the replica's RocksDB, not counting writes that are only in the log.
    pub keys: Option<u64>,
    /// The group's voters as this replica last knew them: id, and host:port of the node.
    pub voters: BTreeMap<u64, String>,
}

/// All replicas found in the given directories, which belong to one cluster.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// The cluster's id; empty if none of the nodes has joined a cluster.
    pub cluster_id: String,
    pub parts: BTreeMap<Part, Vec<StoredReplica>>,
    /// The contents of the directories that `parts` names.
    pub metas: BTreeMap<PathBuf, StoredMeta>,
    pub nodes: BTreeMap<PathBuf, StoredNode>,
    /// The given directories that belong to a `miraft server` with a storage node.
    pub servers: Vec<PathBuf>,
}

/// Reads the replicas in `dirs` without changing anything. No process may be running on these directories.
pub(super) fn read(dirs: &[PathBuf]) -> anyhow::Result<Found> {
    let mut found = Found::default();
    let mut directories = node_directories(dirs)?;
    // Storage nodes come first, because they decide which meta directories count.
    directories.sort_by_key(|(role, _)| *role == Role::Meta);
    let has_storage =
        |dir: &&PathBuf| directories.contains(&(Role::Storage, dir.join(Role::Storage.as_str())));
    found.servers = dirs.iter().filter(has_storage).cloned().collect();
    for (role, dir) in directories {
        let cluster_id = match role {
            Role::Meta => found.read_meta(&dir),
            _ => found.read_storage(&dir),
        };
        let cluster_id = cluster_id.with_context(|| format!("cannot read {}", dir.display()))?;
        if found.cluster_id.is_empty() {
            found.cluster_id.clone_from(&cluster_id);
        }
        ensure!(
            cluster_id.is_empty() || cluster_id == found.cluster_id,
            "{} belongs to cluster {cluster_id}, and others to {}: give the directories of only one cluster",
            dir.display(),
            found.cluster_id
        );
    }
    Ok(found)
}

impl Found {
    /// Adds the replica in a meta node's directory. There is none if the node never joined, or if its server has
    /// founded another cluster beside the data of its storage node.
    fn read_meta(&mut self, dir: &Path) -> anyhow::Result<String> {
        let stored = meta::recover::inspect(dir)?;
        let beside = self.nodes.get(&dir.with_file_name(Role::Storage.as_str())).map(|node| &node.cluster_id);
        if stored.voters.is_empty()
            || beside.is_some_and(|id| !id.is_empty() && *id != stored.content.state.cluster_id)
        {
            return Ok(String::new());
        }
        self.metas.insert(dir.to_owned(), stored.clone());
        self.add(
            Part::Meta,
            StoredReplica {
                dir: dir.to_owned(),
                id: stored.id,
                term: stored.term,
                last_index: stored.last_index,
                time_ms: None,
                keys: None,
                voters: stored.voters,
            },
        );
        Ok(stored.cluster_id)
    }

    fn read_storage(&mut self, dir: &Path) -> anyhow::Result<String> {
        let stored = storage_node::recover::inspect(dir)?;
        self.nodes.insert(dir.to_owned(), stored.clone());
        for group in stored.groups {
            self.add(
                Part::Group(GroupId(group.group)),
                StoredReplica {
                    dir: dir.to_owned(),
                    id: group.replica,
                    term: group.term,
                    last_index: group.last_index,
                    time_ms: Some(group.time_ms).filter(|time_ms| *time_ms > 0),
                    keys: Some(group.keys),
                    voters: group.voters,
                },
            );
        }
        Ok(stored.cluster_id)
    }

    fn add(&mut self, part: Part, replica: StoredReplica) {
        self.parts.entry(part).or_default().push(replica);
    }
}

/// Returns the most up-to-date replica, by the term and then the index of its last entry; on a tie, the first.
pub(super) fn best(replicas: &[StoredReplica]) -> Option<&StoredReplica> {
    replicas.iter().rev().max_by_key(|replica| (replica.term, replica.last_index))
}

/// Returns the addresses of the voters whose replicas are not among `replicas`.
pub(super) fn missing(replicas: &[StoredReplica]) -> Vec<String> {
    let here: BTreeSet<u64> = replicas.iter().map(|replica| replica.id).collect();
    let voters = best(replicas).into_iter().flat_map(|best| &best.voters);
    voters.filter(|(id, _)| !here.contains(id)).map(|(_, address)| address.clone()).collect()
}

/// Returns true if the replicas must contain every acknowledged write, because the missing voters are not a
/// majority.
pub(super) fn are_complete(replicas: &[StoredReplica]) -> bool {
    let voters = best(replicas).map_or(0, |best| best.voters.len());
    missing(replicas).len() <= voters / 2
}

/// Resolves each directory to node data directories: itself, or the `meta` and `storage` subdirectories of a
/// `miraft server`.
fn node_directories(dirs: &[PathBuf]) -> anyhow::Result<Vec<(Role, PathBuf)>> {
    let mut found = Vec::new();
    for dir in dirs {
        let roles = [Role::Meta, Role::Storage].map(|role| dir.join(role.as_str()));
        let own = role_of(dir).map(|role| (role, dir.clone()));
        let known = found.len();
        match own {
            Some(own) => found.push(own),
            None => found.extend(roles.into_iter().filter_map(|dir| Some((role_of(&dir)?, dir)))),
        }
        ensure!(
            found.len() > known,
            "{} holds no data of a meta or storage node: give the `data_dir` of one, or of a `miraft server`",
            dir.display()
        );
    }
    Ok(found)
}

pub(super) fn is_of_meta(dir: &Path) -> bool {
    role_of(dir) == Some(Role::Meta)
}

/// Returns whether `dir` is the data directory of a storage node or a meta node, or `None` if it is neither.
fn role_of(dir: &Path) -> Option<Role> {
    if dir.join("identity.json").is_file() {
        Some(Role::Storage)
    } else {
        dir.join("log").is_dir().then_some(Role::Meta)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns a test replica of a group that has three voters.
    pub fn replica(id: u64, term: u64, last_index: u64) -> StoredReplica {
        StoredReplica {
            dir: format!("/data/{id}").into(),
            id,
            term,
            last_index,
            time_ms: Some(1_767_225_600_000),
            keys: Some(7),
            voters: (1..=3).map(|id| (id, format!("10.0.0.{id}:7400"))).collect(),
        }
    }

    #[test]
    fn the_latest_term_counts_more_than_a_long_log() {
        let replicas = [replica(1, 4, 900), replica(2, 5, 20), replica(3, 5, 20)];
        assert_eq!(best(&replicas).map(|replica| replica.id), Some(2), "the first of equal ones");
    }

    #[test]
    fn two_of_three_have_everything() {
        let replicas = [replica(1, 4, 900), replica(2, 5, 20)];
        assert!(are_complete(&replicas) && !are_complete(&replicas[..1]));
        assert_eq!(missing(&replicas[..1]), ["10.0.0.2:7400", "10.0.0.3:7400"]);
        let twice = [replica(1, 4, 900), replica(1, 4, 800)];
        assert!(!are_complete(&twice), "two copies of one directory");
        let mut of_two = replica(1, 4, 900);
        of_two.voters.remove(&3);
        assert!(are_complete(&[of_two]), "both of two acknowledge everything");
    }

    #[test]
    fn a_server_has_a_directory_for_each_role() {
        let dir = tempfile::tempdir().unwrap();
        let server = dir.path().to_owned();
        let message = node_directories(std::slice::from_ref(&server)).unwrap_err().to_string();
        assert!(
            message.contains("holds no data") && message.contains(&server.display().to_string()),
            "{message}"
        );
        std::fs::create_dir_all(server.join("meta/log")).unwrap();
        std::fs::create_dir_all(server.join("storage/log")).unwrap();
        std::fs::write(server.join("storage/identity.json"), "{}").unwrap();
        let meta = server.join("meta");
        let storage = server.join("storage");
        let expected = vec![(Role::Meta, meta), (Role::Storage, storage.clone())];
        assert_eq!(node_directories(&[server]).unwrap(), expected);
        assert_eq!(node_directories(&[storage]).unwrap(), expected[1..]);
    }
}
