//! Keeps in contact with the leader of each group, without meta and without client traffic (ADR 43).
//!
//! One worker probes the leader with a read. A read is enough: a leader answers it only while a majority
//! follows it, and then it can write, too. If the answer is late, all replicas are probed until one answers as
//! the leader, and [`search`] judges meanwhile whether the proxy is cut off.

mod search;

use std::{cell::RefCell, collections::BTreeMap, convert::Infallible, rc::Rc, time::Duration};

use commands::{Id, wire};
use futures::future::select_all;
use proto::v1::Batch;
use tokio::{
    task::{JoinHandle, spawn_local},
    time::{sleep, timeout},
};
use topology::{GroupId, StoreId};

use self::search::Search;
use super::{Driver, one_shot::Outcome};
use crate::transport::{Contact, Contacts};

/// The time between two probes of a leader that answers, in milliseconds. With `ANSWER_TIME` it is about as
/// long as the fastest election after a leader fell silent.
const INTERVAL_MS: u64 = 400;
/// The time after which the other replicas are probed too.
const ANSWER_TIME: Duration = Duration::from_millis(100);
/// The pause between two probes of a replica that may win the election. A proxy adds this much to a failover.
const ELECTION_PAUSE: Duration = Duration::from_millis(20);
/// The pause between two probes of a replica whose stream broke or whose group has long had no leader, and
/// between two verdicts.
const PAUSE: Duration = Duration::from_millis(100);
/// The pause between two test connections to a replica that does not answer.
const DIAL_PAUSE: Duration = Duration::from_millis(300);
/// The time after which a test connection counts as failed. It allows for one lost packet.
const DIAL_TIMEOUT: Duration = Duration::from_millis(1200);

/// Keeps `contacts` up to date for every group that serves slots. Never returns.
pub(super) async fn run(driver: Rc<Driver>, contacts: Contacts) {
    let mut tasks: BTreeMap<GroupId, JoinHandle<()>> = BTreeMap::new();
    loop {
        let changed = driver.topology_changed.notified();
        let serving: Vec<GroupId> = driver.router.borrow().routes().serving().map(|group| group.id).collect();
        for (group, task) in tasks.extract_if(.., |group, _| !serving.contains(group)) {
            task.abort();
            contacts.remove(group);
        }
        for group in serving {
            tasks.entry(group).or_insert_with(|| {
                spawn_local(Prober { driver: driver.clone(), contacts: contacts.clone(), group }.run())
            });
        }
        changed.await;
    }
}

/// The task that keeps in contact with one group.
struct Prober {
    driver: Rc<Driver>,
    contacts: Contacts,
    group: GroupId,
}

/// The result of one probe.
enum Answer {
    Leads,
    /// The replica does not lead. Contains the leader that it hears, if any.
    Follows(Option<StoreId>),
    Lost,
}

impl Prober {
    async fn run(self) {
        let mut presumed = self.driver.router.borrow().target_of(self.group);
        for round in 0..u64::MAX {
            let leader = match presumed {
                Some(store) if self.still_leads(store, round > 0).await => store,
                _ => self.find_leader().await,
            };
            presumed = Some(leader);
            self.contacts.set(self.group, Contact::Led { leader, round });
            // All groups are probed at the same moments, so that their probes share messages.
            let pause = Duration::from_millis(INTERVAL_MS - self.now_ms() % INTERVAL_MS);
            let _ = timeout(pause, self.driver.stream_broke.notified()).await;
        }
    }

    /// Returns true if `store` quickly answers as the leader. `has_led` is true if it answered the last probe.
    async fn still_leads(&self, store: StoreId, has_led: bool) -> bool {
        let answer = timeout(ANSWER_TIME, self.ask(store, None)).await;
        if has_led && matches!(answer, Ok(Answer::Lost)) {
            self.contacts.set(self.group, Contact::Broken { leader: store });
        }
        matches!(answer, Ok(Answer::Leads))
    }

    /// Probes all replicas until one answers as the leader.
    async fn find_leader(&self) -> StoreId {
        let deadline_ms = self.driver.router.borrow().deadline().as_millis() as u64;
        let search = RefCell::new(Search::new(self.now_ms(), deadline_ms));
        loop {
            let replicas = self.replicas();
            let probes = replicas.iter().map(|&store| Box::pin(self.until_leader(store, &search)));
            tokio::select! {
                (leader, ..) = async { select_all(probes).await }, if !replicas.is_empty() => {
                    if search.borrow().is_cut_off() {
                        tracing::info!(group = %self.group, "the group's leader answers again");
                    }
                    return leader;
                }
                () = self.judge(&replicas, &search) => {}
            }
        }
    }

    /// Publishes the verdicts of the search, until the group's replicas are no longer `replicas`.
    async fn judge(&self, replicas: &[StoreId], search: &RefCell<Search>) {
        while self.replicas() == replicas {
            sleep(PAUSE).await;
            let now_ms = self.now_ms();
            let mut search = search.borrow_mut();
            // A probe can be stuck behind a long reply, which shows as well that the leader is there.
            if self.driver.router.borrow().has_heard(now_ms, self.group, PAUSE.as_millis() as u64) {
                search.restart(now_ms);
            }
            let was_cut_off = search.is_cut_off();
            let Some(contact) = search.judge(now_ms, replicas) else { continue };
            // A busy leader without followers is never replaced, so no other proxy would do better.
            let may_be_busy = contact == Contact::Silent || replicas.len() == 1;
            let contact =
                if may_be_busy && search.finds_busy(now_ms, replicas) { Contact::Busy } else { contact };
            if let (Contact::CutOff { unreachable }, false) = (&contact, was_cut_off) {
                let unreachable: Vec<_> =
                    unreachable.iter().filter_map(|&at| self.driver.address(at)).collect();
                tracing::warn!(
                    group = %self.group,
                    ?unreachable,
                    "cut off from the group's leader: refusing its commands and PING; check the network and the \
                     storage nodes"
                );
            }
            self.contacts.set(self.group, contact);
        }
    }

    /// Probes `store` and records its answers in `search`, until a leader has answered. Returns that leader.
    async fn until_leader(&self, store: StoreId, search: &RefCell<Search>) -> StoreId {
        let probing = async {
            loop {
                let missed = search.borrow().missed_leader(self.now_ms(), store);
                let pause = match self.ask(store, missed).await {
                    Answer::Leads => return store,
                    Answer::Follows(leader) => {
                        // A proxy that cannot reach meta does not know of replicas that were added since.
                        if let Some(added) = leader.filter(|leader| !self.replicas().contains(leader))
                            && matches!(timeout(DIAL_TIMEOUT, self.ask(added, None)).await, Ok(Answer::Leads))
                        {
                            return added;
                        }
                        let now_ms = self.now_ms();
                        let mut search = search.borrow_mut();
                        search.answered(now_ms, store, leader);
                        if search.is_cut_off() { PAUSE } else { ELECTION_PAUSE }
                    }
                    Answer::Lost => PAUSE,
                };
                sleep(pause).await;
            }
        };
        tokio::select! {
            leader = probing => leader,
            never = self.test_connections(store, search) => match never {},
        }
    }

    /// Opens test connections to `store` while it does not answer. The kernel of a node that is busy with a
    /// long command still accepts them, which tells that node from one behind a broken link.
    async fn test_connections(&self, store: StoreId, search: &RefCell<Search>) -> Infallible {
        loop {
            sleep(DIAL_PAUSE).await;
            if search.borrow().answers(self.now_ms(), store) {
                continue;
            }
            let accepts = match self.driver.address(store) {
                Some(address) => {
                    matches!(timeout(DIAL_TIMEOUT, self.driver.env.net.dial(&address)).await, Ok(Ok(_)))
                }
                None => false,
            };
            search.borrow_mut().dialled(store, accepts);
        }
    }

    /// Sends one probe. The command is one that a leader answers even while it runs a script. `missed` is
    /// a leader that `store` should ask to hand over.
    async fn ask(&self, store: StoreId, missed: Option<StoreId>) -> Answer {
        let mut command = Vec::new();
        wire::put_command(&mut command, Id::LibraryStats as u16, 0, 0, &[]);
        let topology_version = self.driver.router.borrow().routes().version.0;
        let batch = Batch {
            group: self.group.0,
            topology_version,
            commands: command.into(),
            unreachable_leader: missed.map_or(0, |leader| leader.0),
            ..Batch::default()
        };
        let Ok(reply) = self.driver.send_once(store, batch).await else { return Answer::Lost };
        match Outcome::of(Ok(reply), store) {
            Outcome::Done(_) | Outcome::Overloaded => Answer::Leads,
            Outcome::Redirected(leader) => Answer::Follows(Some(leader)),
            Outcome::LeaderUnknown | Outcome::WrongGroup => Answer::Follows(None),
        }
    }

    fn replicas(&self) -> Vec<StoreId> {
        let router = self.driver.router.borrow();
        router.routes().group(self.group).map_or_else(Vec::new, |group| group.replicas.to_vec())
    }

    fn now_ms(&self) -> u64 {
        self.driver.clock.now_ms()
    }
}
