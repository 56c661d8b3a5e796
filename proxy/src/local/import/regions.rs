//! Keeps this cluster in touch with those in other regions (ADR 103).
//!
//! ```text
//! a standby            greets its origin, which so remembers it, and names its earlier origins in the answer
//! a promoted cluster   greets its earlier origins, which so are fenced; its standby does that too
//! an origin            greets a standby after its own start, and while that is silent
//! any cluster          says farewell to one that it has forgotten, and deletes the user of their link
//! ```
//!
//! Every proxy does all of it, because each step may be repeated. Only one with `spool_dir` connects to another cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use import::live::standby::Line;
use proto::{
    Parting,
    v1::{
        Greeting, ImportPhase, MarkerRequest, MarkerState, Region, RegionRoute, marker_request::Step,
        region::Relation, region_change::Change,
    },
};
use resp::Reply;
use tokio::{
    task::{JoinHandle, spawn_local},
    time::{sleep, timeout},
};
use topology::Feature;

use super::{
    greetings::{change, greeting_for, others, read},
    role::{self, depends_on_marker},
    standby::{close_subscribers, own_tls},
};
use crate::{
    authorization::{UserEdit, UserEditor},
    local::{journal::Groups, standbys},
    users::UserTable,
    worker::Worker,
};

const POLL: Duration = Duration::from_millis(300);
const GREETING_INTERVAL: Duration = Duration::from_secs(1);
/// The silence of a standby after which its origin calls it.
const SILENT_MS: u64 = 5000;
/// The longest time for which another step waits for a greeting.
const GREETING_WAIT: Duration = Duration::from_secs(2);
/// The greetings in one exchange. The first may only learn the other cluster's attempt.
const ROUNDS: usize = 3;

/// Keeps the last known role current, and runs one task for each cluster that has to be called. Never returns.
pub async fn attend(worker: Rc<Worker>) {
    let groups = Groups::of_proxy(worker.clone());
    let (mut tasks, mut was_fenced) = (BTreeMap::<String, JoinHandle<()>>::new(), None);
    loop {
        if depends_on_marker(&worker.shared)
            && let Ok(marker) = read_with_role(&groups).await
            && worker.cluster.require(Feature::RememberedStandbys).is_ok()
        {
            let is_fenced = marker.successor().is_some();
            if was_fenced.replace(is_fenced) == Some(false) && is_fenced {
                close_subscribers(&worker);
            }
            tasks.retain(|_, task| !task.is_finished());
            for Region { cluster_id, .. } in
                others(&marker).filter(|other| needs_task(&groups, &marker, other))
            {
                let task = || spawn_local(Caller::new(groups.clone(), cluster_id.clone()).run());
                tasks.entry(cluster_id.clone()).or_insert_with(task);
            }
        }
        sleep(POLL).await;
    }
}

/// Reads the remembered clusters, and the role too if another group has that.
async fn read_with_role(groups: &Groups) -> Result<Arc<MarkerState>, Reply> {
    if groups.oldest()? != groups.ids()?[0] {
        role::read(groups).await?;
    }
    read(groups).await
}

fn needs_task(groups: &Groups, marker: &MarkerState, other: &Region) -> bool {
    let may_call = groups.worker.shared.settings.imports.spool_dir.is_some();
    match other.relation() {
        Relation::Forgotten => true,
        Relation::Standby if standbys::group(groups).is_err() => true,
        Relation::Standby => may_call && (marker.awaits_standby || other.unseen_ms >= SILENT_MS),
        Relation::Origin | Relation::EarlierOrigin | Relation::FencedOrigin => may_call,
        Relation::Successor | Relation::Unrelated => false,
    }
}

/// Makes the origin remember a new standby before that has a full copy which could be promoted.
pub(super) async fn introduce(groups: &Groups) {
    if let Some(origin) = read(groups).await.ok().and_then(|marker| marker.origin()) {
        let mut caller = Caller::new(groups.clone(), origin.cluster_id);
        let _the_next_greeting_does_it = timeout(GREETING_WAIT, caller.exchange(None)).await;
    }
}

/// Fences an origin that answers soon if `request` promotes its standby, so that the two never both take writes.
pub(super) async fn fence_before_promotion(groups: &Groups, request: &MarkerRequest) {
    let ends = matches!(&request.step, Some(Step::Change(change))
        if (change.from(), change.to()) == (ImportPhase::ImportFollowing, ImportPhase::NoImport));
    if ends
        && request.parting() == Parting::Promoted
        && let Ok(marker) = read(groups).await
        && (marker.attempt, marker.phase()) == (request.attempt, ImportPhase::ImportFollowing)
        && let Some(origin) = marker.origin().filter(|_| marker.has_had_copy())
    {
        let mut caller = Caller::new(groups.clone(), origin.cluster_id);
        let _it_is_called_again =
            timeout(GREETING_WAIT, Box::pin(caller.exchange(Some(Relation::EarlierOrigin)))).await;
    }
}

fn ids<'a>(regions: impl IntoIterator<Item = &'a Region>) -> BTreeSet<String> {
    regions.into_iter().map(|region| region.cluster_id.clone()).collect()
}

fn failure(reply: Reply) -> anyhow::Error {
    match reply {
        Reply::Error(text) => anyhow!("{}", String::from_utf8_lossy(&text)),
        _ => anyhow!("the cluster does not answer"),
    }
}

/// This proxy's calls to one other cluster.
struct Caller {
    groups: Groups,
    cluster_id: String,
    line: Option<(RegionRoute, Line)>,
    /// The attempt that the other cluster has last named.
    their_attempt: Option<u64>,
}

impl Caller {
    fn new(groups: Groups, cluster_id: String) -> Self {
        Self { groups, cluster_id, line: None, their_attempt: None }
    }

    fn other_in(&self, marker: &MarkerState) -> Option<Region> {
        others(marker).find(|other| other.cluster_id == self.cluster_id)
    }

    /// Takes the steps that the relation needs, until it needs none.
    async fn run(mut self) {
        let mut has_failed = false;
        while let Ok(marker) = read(&self.groups).await
            && let Some(other) =
                self.other_in(&marker).filter(|other| needs_task(&self.groups, &marker, other))
        {
            let step = match other.relation() {
                Relation::Forgotten => Box::pin(self.part()).await,
                // With a second group or a namespace, the operator has given the standby up.
                Relation::Standby if standbys::group(&self.groups).is_err() => self.remove().await,
                _ => Box::pin(self.exchange(None)).await.map(drop),
            };
            // The job of a standby reports the silence of its origin.
            if let (Err(error), false) = (&step, has_failed || other.relation() == Relation::Origin) {
                tracing::warn!(
                    cluster = other.url(),
                    "a call to the other region has failed, and is repeated: {error:#}"
                );
            }
            has_failed = step.is_err();
            sleep(if marker.awaits_standby { POLL } else { GREETING_INTERVAL }).await;
        }
    }

    /// Tells the other cluster the stored relation, or else `instead`, and learns its own. Returns that one.
    async fn exchange(&mut self, instead: Option<Relation>) -> anyhow::Result<Relation> {
        self.groups.worker.cluster.require(Feature::RememberedStandbys).map_err(failure)?;
        for _ in 0..ROUNDS {
            let marker = read(&self.groups).await.map_err(failure)?;
            let Some(mut other) = self.other_in(&marker) else { return Ok(Relation::Unrelated) };
            let is_standby = other.relation() == Relation::Origin;
            if let Some(relation) = instead.filter(|_| is_standby) {
                other.set_relation(relation);
            }
            let mut greeting = greeting_for(&self.groups.worker, &marker, &other);
            greeting.receiver_attempt = self.their_attempt;
            let answer = self.line_to(other)?.greet(&greeting).await?;
            if self.their_attempt.replace(answer.attempt) == Some(answer.attempt) {
                let theirs = answer.relation();
                if !is_standby {
                    // The stored route is known to work.
                    let heard = Change::Greeting(Greeting { route: None, ..answer });
                    change(&self.groups, marker.attempt, heard).await.map_err(failure)?;
                } else if let Some(earlier) = answer.earlier_origins
                    && ids(marker.earlier_origins()) != ids(&earlier.regions)
                {
                    change(&self.groups, marker.attempt, Change::Inherit(earlier)).await.map_err(failure)?;
                }
                return Ok(theirs);
            }
        }
        bail!("the other cluster keeps changing its replication role")
    }

    fn line_to(&mut self, other: Region) -> anyhow::Result<&mut Line> {
        let worker = &self.groups.worker;
        let route = other.route.unwrap_or_default();
        let imports = &worker.shared.settings.imports;
        imports
            .spool_dir
            .as_ref()
            .context("this proxy has no `spool_dir`, and so connects to no other cluster")?;
        let line = match self.line.take().filter(|(known, _)| *known == route) {
            Some((_, line)) => line,
            None => {
                let own = own_tls(worker, route.needs_certificate).map_err(failure)?;
                Line::new(worker.shared.env.clone(), route.clone(), own, imports.allowed.clone())?
            }
        };
        Ok(&mut self.line.insert((route, line)).1)
    }

    /// Tells a forgotten cluster so if it answers soon, and then deletes the user of the link and the record.
    async fn part(&mut self) -> anyhow::Result<()> {
        // Until the other cluster has deleted the user too, it would delete that of a new link.
        let farewell = async {
            while matches!(self.exchange(None).await, Ok(Relation::Forgotten)) {
                sleep(POLL).await;
            }
        };
        let _it_may_be_gone = timeout(GREETING_WAIT, farewell).await;
        let marker = read(&self.groups).await.map_err(failure)?;
        let Some(other) = self.other_in(&marker).filter(|other| other.relation() == Relation::Forgotten)
        else {
            return Ok(());
        };
        // A standby has the users of its origin.
        if marker.origin().is_none() {
            let worker = &self.groups.worker;
            // A link that was made anew in the other direction has left the user of the earlier one.
            let users = [&self.cluster_id, &worker.cluster.routes().state.cluster_id]
                .map(|id| proto::standby_user(id));
            let others = || marker.regions.iter().filter(|region| region.cluster_id != self.cluster_id);
            let is_unused =
                |name: &String| others().flat_map(|region| &region.route).all(|route| route.user != *name);
            let names = users.into_iter().chain([other.route.unwrap_or_default().user]).filter(is_unused);
            let names = Vec::from_iter(names.map(Bytes::from));
            let delete = |table: &UserTable| {
                let present = names.iter().filter(|name| table.get(name).is_some());
                let edit = UserEdit {
                    users: present.map(|name| (name.clone(), None)).collect(),
                    replace_all: false,
                };
                Ok(((!edit.users.is_empty()).then_some(edit), ()))
            };
            let editor = UserEditor::new(worker.shared.clone(), worker.cluster.clone(), None);
            editor.change(delete).await.map_err(failure)?;
        }
        self.remove().await
    }

    async fn remove(&self) -> anyhow::Result<()> {
        change(&self.groups, 0, Change::Remove(self.cluster_id.clone())).await.map(drop).map_err(failure)
    }
}
