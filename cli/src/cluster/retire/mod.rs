//! `miraft cluster retire`: takes a server out of the cluster, with its replicas, its vote in meta and its proxy.
//!
//! Each step follows from the cluster's state, so the command can be interrupted and repeated. The storage node is
//! removed only after the replicas and the vote have moved, because its removal ends a `miraft server`.

mod plan;

use std::{io::IsTerminal as _, time::Duration};

use admin::{Admin, AdminError, Overview, names};
use anyhow::ensure;
use daemon::env::Env;
use plan::{Server, VOTERS_MIN, groups_left_on};
use serde::Serialize;
use tokio::time::{Instant, sleep};
use topology::{Change as ClusterChange, Command as Change, Group, GroupId, ProxyId, StoreId, host_of};

use super::{Outcome, Target, storage};
use crate::{confirm::confirmed, progress::Progress};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The time that a running server gets to hand over its vote, and later to end.
const SERVER_PATIENCE: Duration = Duration::from_secs(30);
/// The time for which a refusal is checked again. A server that has just started may not have offered its meta node
/// yet, and nodes reconnect after meta's leader has changed.
const CHECK_PATIENCE: Duration = Duration::from_secs(2);
/// The number of steps that the progress bar shows: vote, replicas and proxy.
const STEPS: usize = 3;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Host of the server, as `miraft cluster nodes` shows it, or the name of its storage node.
    host: String,
    /// Do not ask for confirmation on a terminal.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    target: Target,
}

/// The result of a retirement, as `--json` prints it.
#[derive(Debug, Serialize)]
struct Report {
    host: String,
    /// A sentence that describes the outcome.
    done: String,
    /// The recommended next steps, in order.
    next: Vec<String>,
}

/// A retirement in progress, with the latest view of the cluster.
struct Retirement {
    env: Env,
    timeout: Duration,
    admin: Admin,
    seen: Overview,
    server: Server,
    progress: Progress,
}

pub(super) async fn run(args: Args) -> anyhow::Result<Outcome> {
    let target = &args.target;
    let seen = super::overview(target).await?;
    let host = plan::find_host(&seen, &args.host)?;
    let server = Server::on(&host, &seen);
    let mut done = format!("{host} is already retired");
    let mut still_runs = false;
    if !server.is_empty() {
        let env = target.env()?;
        let timeout = target.timeout();
        let progress = Progress::new(target.json);
        let admin = admin_of(&env, timeout, &seen);
        still_runs = Retirement { env, timeout, admin, seen, server, progress }.run(args.yes).await?;
        done = format!("{host} is retired");
    }
    let next = vec![
        match still_runs {
            true => format!(
                "stop Miraft on {host}, and run this command once more to take its proxy off the list"
            ),
            false => format!("disable Miraft's services on {host}; its data may be deleted"),
        },
        format!("take {host} out of the clients' addresses, and out of `join` or `meta` where they name it"),
    ];
    let report = Report { host, done, next };
    super::print(target, &report, || storage::outcome_text(&report.done, &report.next))?;
    Ok(Outcome::Fine)
}

/// Returns a client of all current meta nodes, since the one that was asked first may be the one that leaves.
fn admin_of(env: &Env, timeout: Duration, seen: &Overview) -> Admin {
    Admin::new(env.clone(), seen.members.addresses().cloned().collect(), timeout)
}

impl Retirement {
    /// Takes all steps. Returns true if the host's proxy still runs afterwards.
    async fn run(mut self, yes: bool) -> anyhow::Result<bool> {
        let has_servers = self.check().await?;
        self.confirm(yes)?;
        let running = self.server.running_stores(&self.seen);
        for &store in &running {
            self.admin.apply(&Change::DrainStore { store, drain: true }).await?;
        }
        // A `miraft server` follows its storage node: it gives up its vote while that drains, and ends with it.
        let patience = |follows: bool| if has_servers && follows { SERVER_PATIENCE } else { Duration::ZERO };
        self.move_vote(patience(!running.is_empty())).await?;
        self.drain(&running).await?;
        self.remove_stores().await?;
        let mut stores = self.seen.snapshot.state.stores.values();
        let had_store = stores.any(|node| host_of(&node.rpc_addr) == self.server.host);
        self.remove_proxies(patience(had_store)).await
    }

    /// Refuses a retirement that the cluster cannot afford. Returns true if meta takes its members from servers,
    /// and false if operators manage them.
    async fn check(&mut self) -> anyhow::Result<bool> {
        let begun = Instant::now();
        loop {
            let spares = self.spares().await?;
            // A spare may have become a voter just before it was asked for.
            self.refresh().await?;
            let checked = (self.server.check_replicas(&self.seen))
                .and_then(|()| self.server.check_proxies(&self.seen.snapshot.state))
                .and_then(|()| self.server.check_votes(&self.seen, spares.as_deref()));
            if checked.is_ok() || begun.elapsed() >= CHECK_PATIENCE {
                return checked.map(|()| spares.is_some());
            }
        }
    }

    /// Asks meta's leader for the servers that could take a vote, and follows a change of leaders.
    async fn spares(&mut self) -> anyhow::Result<Option<Vec<String>>> {
        let begun = Instant::now();
        loop {
            let members = &self.seen.members;
            let asked = match members.members.iter().find(|member| members.leader == Some(member.id)) {
                Some(leader) => meta::combined::spares(&self.env, &leader.address).await,
                None => Err("it has no leader".to_owned()),
            };
            match asked {
                Ok(spares) => return Ok(spares),
                Err(why) if begun.elapsed() >= self.timeout => {
                    return Err(AdminError::Unreachable(why).into());
                }
                Err(_) => self.refresh().await?,
            }
        }
    }

    /// Shows what will happen, and asks on a terminal. Scripts are not asked, since no data is lost.
    fn confirm(&mut self, yes: bool) -> anyhow::Result<()> {
        let steps = self.server.describe(&self.seen).join("\n  ");
        let text = format!("retiring {}; if this is interrupted, run it again\n  {steps}", self.server.host);
        if yes || !std::io::stdin().is_terminal() {
            self.progress.print_line(&text);
            return Ok(());
        }
        eprintln!("{text}");
        ensure!(confirmed(false)?, "cancelled: nothing is changed");
        Ok(())
    }

    /// Waits until meta has no member on the host, and its voters again. Removes the member after `patience`.
    async fn move_vote(&mut self, patience: Duration) -> anyhow::Result<()> {
        let begun = Instant::now();
        let voters = self.seen.members.voters().count();
        let wanted = if voters >= VOTERS_MIN && self.server.votes() { VOTERS_MIN } else { 1 };
        while !self.server.metas.is_empty() || self.seen.members.voters().count() < wanted {
            self.progress.show(0, STEPS, "moving its place in meta to another server");
            if !self.server.metas.is_empty() && begun.elapsed() >= patience {
                self.check().await?;
                let ids: Vec<u64> = self.server.metas.iter().map(|member| member.id).collect();
                if !ids.is_empty() {
                    self.admin.remove(&ids, false).await?;
                }
            }
            self.refresh().await?;
        }
        Ok(())
    }

    /// Waits until the draining storage nodes are empty.
    async fn drain(&mut self, stores: &[StoreId]) -> anyhow::Result<()> {
        for &store in stores {
            loop {
                self.refresh().await?;
                let state = &self.seen.snapshot.state;
                let name = names::store(state, store);
                let left = groups_left_on(state, store);
                if left.is_empty() {
                    break;
                }
                ensure!(
                    state.stores[&store].draining,
                    "the drain of {name} was cancelled: run this command again"
                );
                let waiting = match self.seen.is_up(store) {
                    Some(false) => {
                        format!("{name} is down: start it, or run this command again to do without it")
                    }
                    _ => storage::waiting_for(state, self.seen.health.as_ref(), store, &left),
                };
                self.progress.show(1, STEPS, &format!("moving its replicas: {waiting}"));
            }
        }
        Ok(())
    }

    /// Removes the host's storage nodes, and waits until the replicas of those that were down are rebuilt.
    async fn remove_stores(&mut self) -> anyhow::Result<()> {
        self.server.check_replicas(&self.seen)?;
        let state = &self.seen.snapshot.state;
        let has_replicas = |store: &StoreId| !groups_left_on(state, *store).is_empty();
        let is_running = self.server.running_stores(&self.seen);
        let mut stores = self.server.stores.clone();
        ensure!(
            !is_running.iter().any(has_replicas),
            "{} is up again: run this command again",
            self.server.host
        );
        let mut is_rebuilding = stores.iter().any(has_replicas);
        // A node that waits to replace another goes first, or it would take that one's place.
        stores.sort_by_key(|store| state.stores[store].waits_for.is_none());
        for store in stores {
            self.admin.apply(&Change::RemoveStore { store }).await?;
        }
        while is_rebuilding {
            self.progress.show(1, STEPS, "rebuilding its replicas on other servers");
            self.refresh().await?;
            let mut groups = self.seen.snapshot.state.groups.iter();
            is_rebuilding =
                !self.server.stores.is_empty() || !groups.all(|(id, group)| self.is_settled(*id, group));
        }
        Ok(())
    }

    /// Returns true if the group has a leader, and no replaced replica is still a voter.
    fn is_settled(&self, id: GroupId, group: &Group) -> bool {
        let Some(health) = &self.seen.health else { return true };
        let is_desired = |voter: &_| group.replicas.iter().any(|replica| replica.id == *voter);
        health.leader_of(id).is_some_and(|leader| leader.voters.iter().all(is_desired))
    }

    /// Waits up to `patience` for the host's proxies to end, and gives their slots to others. Returns true if one
    /// still runs.
    async fn remove_proxies(&mut self, patience: Duration) -> anyhow::Result<bool> {
        let begun = Instant::now();
        while self.has_live_proxy() && begun.elapsed() < patience {
            self.progress.show(2, STEPS, "waiting for the server to end");
            self.refresh().await?;
        }
        for proxy in &self.server.proxies {
            if self.seen.snapshot.state.proxies[proxy].live {
                self.hide(proxy).await?;
            } else {
                // Unlike CLUSTER FORGET, this lets a later proxy at the same address join by itself.
                self.admin.apply(&Change::HandOver { proxy: proxy.clone() }).await?;
                self.admin.apply(&Change::ForgetProxy { proxy: proxy.clone() }).await?;
            }
        }
        Ok(self.has_live_proxy())
    }

    fn has_live_proxy(&self) -> bool {
        self.seen.snapshot.state.live_proxies().any(|(id, _)| self.server.proxies.contains(id))
    }

    /// Hides a running proxy from the clients of all others, as CLUSTER FORGET does.
    async fn hide(&self, proxy: &ProxyId) -> anyhow::Result<()> {
        let state = &self.seen.snapshot.state;
        let own = &state.proxies[proxy];
        let peers = state
            .live_proxies()
            .filter(|(id, it)| it.realm == own.realm && !self.server.proxies.contains(id));
        // A replica may not forget its own master, so a master is asked, or else a replica that takes over first.
        let Some((at, _)) = peers.min_by_key(|(_, other)| other.master_id.is_some()) else { return Ok(()) };
        let mut changes = vec![ClusterChange::Forget { node: names::shown(proxy, own).to_string() }];
        if state.proxies[at].master_id.as_ref() == Some(proxy) {
            changes.insert(0, ClusterChange::Failover { force: true });
        }
        for reply in self.admin.apply(&Change::Cluster { at: at.clone(), changes }).await? {
            reply.map_err(AdminError::Refused)?;
        }
        Ok(())
    }

    /// Pauses, and reads the cluster's state again. Waits while meta has no leader.
    async fn refresh(&mut self) -> anyhow::Result<()> {
        self.seen = loop {
            sleep(POLL_INTERVAL).await;
            match Overview::of(&self.admin).await {
                Err(silent @ AdminError::Unreachable(_)) => self.progress.print_line(&silent.to_string()),
                asked => break asked?,
            }
        };
        self.admin = admin_of(&self.env, self.timeout, &self.seen);
        self.server = Server::on(&self.server.host, &self.seen);
        Ok(())
    }
}
