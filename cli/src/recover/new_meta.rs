//! Decides whether and where `miraft recover` rebuilds meta from the groups, says what that loses, and writes it.

use std::path::{Path, PathBuf};

use admin::names;
use anyhow::{Context as _, bail, ensure};
use daemon::{env::Env, logins::PasswordMark};
use local_cluster::Role;
use meta::recover::{Content, StoredMeta};
use topology::{SlotSet, StoreId, host_of};

use super::{
    Args, Running, chosen,
    rebuild::{self, Best},
    replicas::{self, Found, Part, StoredReplica},
};
use crate::server_file::meta_address;

/// A meta node to be written, as the only member of a new meta group.
pub(super) struct NewMeta {
    pub dir: PathBuf,
    pub id: u64,
    address: String,
    content: Content,
    /// The slots of which the given directories hold no replica.
    missing: SlotSet,
}

impl NewMeta {
    /// Returns the meta node to write. Returns `None` if meta works, has a replica that fits the groups, or may exist
    /// elsewhere because only directories of separate storage nodes were given.
    pub fn plan(args: &Args, found: &Found, running: &Running) -> anyhow::Result<Option<Self>> {
        let replicas = best_replicas(found);
        let old = best_meta(found);
        let is_usable = |old: &StoredMeta| {
            replicas.is_empty()
                || old.address.is_some()
                    && replicas.iter().all(|replica| rebuild::fits(&old.content, *replica))
        };
        let is_alive = running.meta_node.is_some() || running.serving.contains(&Part::Meta);
        let (dir, id) = match (&args.new_meta, old, found.servers.first()) {
            // A path with a final slash would put the temporary directory inside it.
            (Some(dir), ..) => (dir.components().collect(), args.new_meta_id),
            _ if running.serving.contains(&Part::Meta) => return Ok(None),
            (None, Some((dir, old)), _) if !is_usable(old) => (dir.components().collect(), old.id),
            (None, None, Some(server)) if !is_alive && !replicas.is_empty() => {
                (server.join(Role::Meta.as_str()), new_id())
            }
            _ => return Ok(None),
        };
        if is_alive {
            let place =
                running.meta_node.as_ref().map(|address| format!(" at {address}")).unwrap_or_default();
            bail!(
                "a meta node of this cluster still runs{place}: use it, or stop it and add its directory to the command"
            );
        }
        let Some((_, first)) = replicas.first() else {
            bail!(
                "meta is rebuilt from groups, and these directories hold none: add those of the storage nodes"
            );
        };
        let is_free = dir.read_dir().is_ok_and(|mut entries| entries.next().is_none()) || !dir.exists();
        ensure!(
            args.new_meta.is_none() || is_free || replicas::is_of_meta(&dir),
            "{} holds other files than a meta node's: name an empty directory with --new-meta",
            dir.display()
        );
        // The node corrects its address when it starts.
        let address = old
            .and_then(|(_, old)| old.address.clone())
            .or_else(|| first.members.get(&first.replica).map(|(_, address)| meta_address(host_of(address))));
        let content = rebuild::content(&found.cluster_id, &replicas, old.map(|(_, old)| &old.content));
        let mut content =
            content.context("these replicas contradict each other: leave out the oldest directory")?;
        // Without the old state, servers get the announcement under which no client sees only a part of the keys.
        content.state.one_master |= old.is_none() && !found.servers.is_empty();
        if content.state.users.revision == 0 && found.nodes.keys().any(|dir| PasswordMark::is_set_in(dir)) {
            close(&mut content.state.users);
        }
        Ok(Some(Self {
            dir,
            id,
            address: address.unwrap_or_default(),
            content,
            missing: rebuild::missing_slots(&replicas),
        }))
    }

    /// Fails if slots have no replica, unless the operator gives their keys up.
    pub fn check_complete(&self, may_lose_data: bool) -> anyhow::Result<()> {
        ensure!(
            may_lose_data || self.missing.is_empty(),
            "these directories hold no replica of the slots {}: add those of the other storage nodes, or give these keys \
             up with --lose-data",
            names::slots(&self.missing)
        );
        Ok(())
    }

    /// Writes the meta node. First discards the inferior replicas on the stores that stay, which it does not know.
    pub fn write(&self, found: &Found) -> anyhow::Result<()> {
        let best = best_replicas(found);
        for (dir, node) in &found.nodes {
            let stays =
                best.iter().any(|(_, best)| node.groups.iter().any(|replica| std::ptr::eq(replica, *best)));
            let is_inferior =
                |group, replica| best.iter().any(|(_, best)| best.group == group && best.replica != replica);
            for replica in
                node.groups.iter().filter(|replica| stays && is_inferior(replica.group, replica.replica))
            {
                storage_node::recover::discard(dir, replica.group).with_context(|| {
                    format!("cannot discard the replica of group {} in {}", replica.group, dir.display())
                })?;
            }
        }
        let aside = meta::recover::create(&self.dir, (self.id, &self.address), self.content.clone())
            .with_context(|| format!("cannot rebuild meta in {}", self.dir.display()))?;
        if let Some(aside) = aside {
            eprintln!("the former content of {} is in {}", self.dir.display(), aside.display());
        }
        Ok(())
    }
}

/// Lets nobody log in as the default user. The revision stays 0, so that a proxy's configured users replace this one.
fn close(users: &mut topology::Users) {
    let mut user = acl::User::unrestricted();
    user.nopass = false;
    users
        .by_name
        .insert(acl::latin1(acl::DEFAULT), topology::User { id: 0, rules: acl::latin1(&user.stored()) });
}

/// Returns sentences about what the recovered meta lacks; none if meta is not recovered.
pub(super) fn losses(found: &Found, chosen: &[(Part, &StoredReplica)], new: Option<&NewMeta>) -> Vec<String> {
    let old = best_meta(found).filter(|_| chosen.iter().any(|(part, _)| *part == Part::Meta));
    let Some(content) = new.map(|new| &new.content).or(old.map(|(_, old)| &old.content)) else {
        return Vec::new();
    };
    let mut lost = Vec::new();
    if let Some(new) = new {
        if !new.missing.is_empty() {
            lost.push(format!(
                "the keys of the slots {}, unless you add a replica of them",
                names::slots(&new.missing)
            ));
        }
        let settings = "users, passwords, the backup policy and notify-keyspace-events";
        lost.push(match old {
            Some(_) => format!("changes of {settings} since the replica of meta fell behind"),
            None => format!("{settings}, which only meta kept"),
        });
        lost.push("slots and replication roles that were given to proxies by hand".to_owned());
    } else if found.parts.get(&Part::Meta).is_some_and(|replicas| replicas::are_complete(replicas)) {
        return lost;
    }
    let users = &content.state.users;
    if users.by_name.get("default").is_none_or(|user| user.rules.split(' ').any(|rule| rule == "nopass")) {
        let cure = match users.revision {
            0 => "put `requirepass` or `aclfile` into the proxies' configuration before you start them",
            _ => "set it again with CONFIG SET requirepass before clients connect",
        };
        lost.push(format!(
            "the password, if there was one: the cluster comes back WITHOUT A PASSWORD, so {cure}"
        ));
    } else if users.revision == 0 {
        lost.push(
            "the password: no client can log in as the default user until `requirepass` in the proxies' configuration, or `miraft \
             cluster reset-password`, sets one"
                .to_owned(),
        );
    }
    lost
}

fn best_meta(found: &Found) -> Option<(&Path, &StoredMeta)> {
    let best = replicas::best(found.parts.get(&Part::Meta)?)?;
    Some((best.dir.as_path(), found.metas.get(&best.dir)?))
}

/// Returns the best replica of each group that serves slots, or has given some that no other replica has taken.
fn best_replicas(found: &Found) -> Vec<Best<'_>> {
    let stored = |(part, best): (Part, &StoredReplica)| {
        let node = found.nodes.get(&best.dir)?;
        let replica =
            node.groups.iter().find(|replica| part.group().is_some_and(|group| group.0 == replica.group))?;
        Some((StoreId(node.store), replica))
    };
    let mut best: Vec<Best<'_>> = chosen(found, &Default::default()).into_iter().filter_map(stored).collect();
    let served = SlotSet::union_of(best.iter().map(|(_, replica)| &replica.assigned.slots));
    best.retain(|(_, replica)| {
        !replica.assigned.slots.is_empty() || !replica.assigned.given.is_subset(&served)
    });
    best
}

/// Returns an id of nine digits, like those that the meta nodes of servers pick.
fn new_id() -> u64 {
    100_000_000 + Env::real().entropy.next_u64() % 900_000_000
}

#[cfg(test)]
mod tests {
    use super::{super::replicas::tests::replica, *};

    #[test]
    fn a_group_that_has_given_all_its_slots_counts_until_another_has_taken_them() {
        for (taken, holder) in [(SlotSet::default(), 1), (SlotSet::all(), 2)] {
            let mut groups =
                [1, 2].map(|group| storage_node::recover::StoredGroup { group, ..Default::default() });
            (groups[0].assigned.given, groups[1].assigned.slots) = (SlotSet::all(), taken);
            let node = storage_node::recover::StoredNode {
                store: 1,
                cluster_id: String::new(),
                start_number: 1,
                groups: groups.into(),
            };
            let parts = [1, 2].map(|group| (Part::Group(topology::GroupId(group)), vec![replica(1, 1, 1)]));
            let found = Found {
                nodes: [(replica(1, 1, 1).dir, node)].into(),
                parts: parts.into(),
                ..Found::default()
            };
            assert_eq!(
                Vec::from_iter(best_replicas(&found).iter().map(|(_, replica)| replica.group)),
                [holder]
            );
        }
    }
}
