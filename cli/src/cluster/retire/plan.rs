//! Finds the processes of the server that is to be retired, and checks that the cluster can do without them.

use std::collections::BTreeSet;

use admin::{Member, Overview, names, replicas};
use anyhow::{bail, ensure};
use topology::{ClusterState, GroupId, ProxyId, StoreId, host_of};

/// The number of meta voters that a retirement must leave, if there are that many before.
pub(super) const VOTERS_MIN: usize = 3;

/// The processes that a cluster has on one host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Server {
    pub host: String,
    /// The storage nodes that have not been removed, or that still have replicas to be rebuilt.
    pub stores: Vec<StoreId>,
    pub metas: Vec<Member>,
    pub proxies: Vec<ProxyId>,
}

/// Returns the host that `name` means: a host, the address of any process on it, or a storage node's name.
pub(super) fn find_host(seen: &Overview, name: &str) -> anyhow::Result<String> {
    let state = &seen.snapshot.state;
    let by_name = state.stores.values().filter(|node| node.name == name).min_by_key(|node| node.gone);
    let mut addresses: Vec<String> =
        state.present_stores().map(|id| state.stores[&id].rpc_addr.clone()).collect();
    addresses.extend(seen.members.members.iter().map(|member| member.address.clone()));
    addresses.extend(state.proxies.values().map(names::address));
    let former = state.stores.values().map(|node| &node.rpc_addr);
    let all = || addresses.iter().chain(former.clone());
    let exact = all().find(|address| *address == name || host_of(address) == name);
    let similar: BTreeSet<&str> =
        all().filter(|address| names::is_host_of(name, address)).map(|address| host_of(address)).collect();
    let only = similar.first().copied().filter(|_| similar.len() == 1);
    match by_name.map(|node| &node.rpc_addr).or(exact).map(|address| host_of(address)).or(only) {
        Some(host) => Ok(host.to_owned()),
        None => {
            let hosts: BTreeSet<String> =
                addresses.iter().map(|address| host_of(address).to_owned()).collect();
            bail!("the cluster has no server `{name}`: name one of {}", names::list(hosts))
        }
    }
}

/// Returns the groups that have a replica on the storage node, or have yet to delete one there.
pub(super) fn groups_left_on(state: &ClusterState, store: StoreId) -> Vec<GroupId> {
    state.groups.iter().filter(|(_, group)| group.is_on(store)).map(|(id, _)| *id).collect()
}

impl Server {
    pub fn on(host: &str, seen: &Overview) -> Self {
        let state = &seen.snapshot.state;
        let stores = state.stores.iter().filter(|(_, node)| host_of(&node.rpc_addr) == host);
        let stores = stores.filter(|(id, node)| !node.gone || state.holds_replicas(**id));
        let proxies = state.proxies.iter().filter(|(_, proxy)| proxy.announce_host == host);
        Self {
            host: host.to_owned(),
            stores: stores.map(|(id, _)| *id).collect(),
            metas: seen.members.members.iter().filter(|it| host_of(&it.address) == host).cloned().collect(),
            proxies: proxies.map(|(id, _)| id.clone()).collect(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.stores.is_empty() && self.metas.is_empty() && self.proxies.is_empty()
    }

    pub fn votes(&self) -> bool {
        self.metas.iter().any(|member| member.voter)
    }

    /// Returns the storage nodes that run and can hand over their replicas.
    pub fn running_stores(&self, seen: &Overview) -> Vec<StoreId> {
        let runs =
            |id: &StoreId| seen.snapshot.state.stores[id].is_member() && seen.is_up(*id) != Some(false);
        self.stores.iter().copied().filter(runs).collect()
    }

    /// Returns an error if the groups would lose data, a majority or a replica with this server.
    pub fn check_replicas(&self, seen: &Overview) -> anyhow::Result<()> {
        let state = &seen.snapshot.state;
        let health = seen.health.as_ref();
        let host = &self.host;
        let running = self.running_stores(seen);
        for &store in self.stores.iter().filter(|store| !running.contains(store)) {
            let loss = replicas::Loss::of(state, health, store);
            ensure!(
                loss.last.is_empty(),
                "{host} is down and has the last replica of {}: start it with its data first",
                names::groups(&loss.last)
            );
            // A replica that is being moved away may still be needed for a majority.
            let mut needy = groups_left_on(state, store);
            needy.retain(|group| loss.majority.contains(group) || !seen.is_served(*group));
            ensure!(
                needy.is_empty(),
                "{host} is down, and without it there is no majority of {}: start the servers that are down first",
                names::groups(&needy)
            );
        }
        let groups = self.stores.iter().flat_map(|store| replicas::groups_on(state, *store));
        let wanted = groups.map(|(_, group)| group.replicas.len()).max().unwrap_or(0);
        let others =
            replicas::target_stores(state, health).iter().filter(|id| !self.stores.contains(id)).count();
        ensure!(
            others >= wanted,
            "without {host}, {} would remain for {} of a group: start another server first",
            names::count(others, "running storage node"),
            names::count(wanted, "replica")
        );
        Ok(())
    }

    /// Returns an error if meta would lose its majority with this server, or have fewer than three voters.
    /// `spares` are the servers that could take a vote, or `None` if operators manage meta's members.
    pub fn check_votes(&self, seen: &Overview, spares: Option<&[String]>) -> anyhow::Result<()> {
        if !self.votes() {
            return Ok(());
        }
        let host = &self.host;
        let others: Vec<&Member> = seen.members.voters().filter(|it| host_of(&it.address) != host).collect();
        let next = match spares {
            Some(_) => "start another `miraft server` first, which takes its vote",
            None => "add a meta node first, with `miraft cluster metaraft add-learner` and `promote`",
        };
        ensure!(!others.is_empty(), "{host} is the only voter of meta: {next}");
        let silent = others.iter().filter(|it| !seen.reached(&it.address)).map(|it| it.address.clone());
        let silent: Vec<String> = silent.collect();
        ensure!(
            2 * silent.len() < others.len(),
            "without {host} meta has no majority, because there is no answer from {}: start that first",
            names::list(silent)
        );
        let is_new = |addr: &&String| host_of(addr) != host && others.iter().all(|it| it.address != **addr);
        let spares = spares.unwrap_or_default().iter().filter(is_new).count();
        ensure!(
            others.len() + spares >= seen.members.voters().count().min(VOTERS_MIN),
            "without {host} meta has only {}: {next}",
            names::count(others.len(), "voter")
        );
        Ok(())
    }

    /// Returns an error if clients would have no proxy left.
    pub fn check_proxies(&self, state: &ClusterState) -> anyhow::Result<()> {
        let has_other = state.live_proxies().any(|(id, _)| !self.proxies.contains(id));
        let host = &self.host;
        ensure!(
            self.proxies.is_empty() || has_other,
            "no proxy runs except on {host}: start another one first"
        );
        Ok(())
    }

    /// Describes what the retirement will do, with one line for each process.
    pub fn describe(&self, seen: &Overview) -> Vec<String> {
        let state = &seen.snapshot.state;
        let running = self.running_stores(seen);
        let store = |store: &StoreId| {
            let name = names::store(state, *store);
            let groups = groups_left_on(state, *store);
            match (groups.is_empty(), running.contains(store)) {
                (true, _) => format!("storage node {name} is removed"),
                (false, true) => format!("storage node {name} hands over {}", names::groups(&groups)),
                (false, false) => {
                    format!("storage node {name} is down: others rebuild {}", names::groups(&groups))
                }
            }
        };
        let metas = self.metas.iter().map(|member| format!("meta node {} is removed", member.address));
        let proxies =
            self.proxies.iter().map(|id| format!("proxy {} hands over its slots", names::proxy(state, id)));
        self.stores.iter().map(store).chain(metas).chain(proxies).collect()
    }
}

#[cfg(test)]
mod tests {
    use admin::sample;

    use super::*;

    fn with_spare() -> Overview {
        let mut seen = sample::seen();
        sample::add_store(&mut seen.snapshot, seen.health.as_mut(), 4);
        seen
    }

    fn message(refused: anyhow::Result<()>) -> String {
        refused.expect_err("it is refused").to_string()
    }

    #[test]
    fn a_server_is_named_by_its_host_an_address_or_its_storage_node() {
        let seen = sample::seen();
        for name in ["10.0.0.2", "10.0.0.2:7300", "10.0.0.2:7400", "10.0.0.2:7001", "storage-2"] {
            assert_eq!(find_host(&seen, name).unwrap(), "10.0.0.2", "{name}");
        }
        let unknown = find_host(&seen, "10.0.0.9").unwrap_err().to_string();
        assert!(unknown.ends_with("name one of 10.0.0.1, 10.0.0.2 and 10.0.0.3"), "{unknown}");
        let server = Server::on("10.0.0.2", &seen);
        assert_eq!((server.stores.len(), server.metas.len(), server.proxies.len()), (1, 1, 1));
    }

    #[test]
    fn replicas_need_another_place_and_a_majority() {
        let check = |seen: &Overview| Server::on("10.0.0.3", seen).check_replicas(seen);
        assert!(
            message(check(&sample::seen())).contains("2 running storage nodes would remain for 3 replicas")
        );
        let mut seen = with_spare();
        assert!(check(&seen).is_ok());
        sample::silence(seen.health.as_mut(), 2);
        assert!(message(check(&seen)).contains("2 running storage nodes would remain"));
        sample::silence(seen.health.as_mut(), 3);
        assert!(message(check(&seen)).contains("no majority of groups 1, 2 and 3"));
    }

    #[test]
    fn a_vote_needs_a_successor_and_a_majority() {
        let mut seen = with_spare();
        let (server, spare) = (Server::on("10.0.0.3", &seen), ["10.0.0.4:7300".to_owned()]);
        assert!(server.check_votes(&seen, Some(&spare)).is_ok());
        assert!(message(server.check_votes(&seen, Some(&[]))).contains("start another `miraft server`"));
        assert!(message(server.check_votes(&seen, None)).contains("metaraft add-learner"));
        assert!(Server::on("10.0.0.4", &seen).check_votes(&seen, None).is_ok(), "it has no vote");
        seen.metas[1].answer = Err("connection refused".to_owned());
        assert!(message(server.check_votes(&seen, Some(&spare))).contains("no answer from 10.0.0.2:7300"));
    }

    #[test]
    fn the_last_proxy_stays() {
        let mut seen = sample::seen();
        let server = Server::on("10.0.0.3", &seen);
        assert!(server.check_proxies(&seen.snapshot.state).is_ok());
        seen.snapshot.state.proxies.retain(|id, _| server.proxies.contains(id));
        assert!(message(server.check_proxies(&seen.snapshot.state)).starts_with("no proxy runs except"));
    }
}
