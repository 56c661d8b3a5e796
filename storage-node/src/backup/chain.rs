//! Records moments in the archive, each linked to the one before it by the tails of all groups.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use archive::{Area, Catalog, GroupPart, Loss, MomentId, MomentRecord, Object, Place, Settings};
use daemon::env::Env;
use futures::future::try_join_all;
use moment::{GroupStream, Groups, Moment};
use proto::v1::{
    ArchiveRequest, ArchivedObject, ExportPurpose, LogPlace, export_reply::Answer, export_request::Step,
};

use super::{Backups, ClusterView, Failure, flushes::Flush, target::Target};

/// The time for one object of a tail after which a leader is given up as soon as another has taken over. A large
/// object may take any time, but a former leader that is stuck must not stop all later moments.
const OBJECT_TIMEOUT: Duration = Duration::from_secs(120);
/// The time, in milliseconds, by which a moment may be ahead of this node's clock. A later one is from a wrong
/// clock, and is not continued.
pub const AHEAD_MAX_MS: u64 = 60_000;
/// The longest time, in milliseconds, from the moment before a flush until that flush.
const FLUSH_WITHIN_MS: u64 = 5_000;

/// A moment whose streams are still open, so that its groups can be archived.
pub struct Taken {
    pub id: MomentId,
    pub cluster_id: String,
    pub settings: Settings,
    pub moment: Moment,
    /// True if the moment is to be recorded with its copy, because the tails that lead to it could not be archived.
    pub begins_chain: bool,
}

impl Taken {
    pub async fn take(env: &Env, backups: &Backups, purpose: ExportPurpose) -> Result<Self, Failure> {
        let groups = || {
            let view = backups.view.borrow();
            Groups::new(&view.state, &view.leaders)
        };
        let moment = Moment::take(env, groups, purpose).await?;
        let id = MomentId { time_ms: moment.time_ms, nonce: env.entropy.next_u64() as u32 };
        tracing::debug!(%id, held_us = moment.held.as_micros(), "took a moment");
        let state = backups.state();
        let users = state.users.clone();
        let namespaces = state.namespaces.clone();
        let settings =
            Settings { users, namespaces, notifications: state.notifications, cluster: state.settings };
        Ok(Self { id, cluster_id: state.cluster_id.clone(), settings, moment, begins_chain: false })
    }

    /// Returns each group's part of the moment, still without objects.
    pub fn parts(&self) -> BTreeMap<u64, GroupPart> {
        let parts = self.moment.groups.iter().zip(&self.moment.holds).map(|(stream, held)| {
            let LogPlace { term, index } = held.place.unwrap_or_default();
            (
                stream.group().0,
                GroupPart { place: Place { term, index }, keys: held.keys, objects: Vec::new() },
            )
        });
        parts.collect()
    }

    pub fn request(&self, target: &Target) -> ArchiveRequest {
        request(self.id, target)
    }
}

fn request(moment: MomentId, target: &Target) -> ArchiveRequest {
    ArchiveRequest {
        moment: moment.to_string(),
        encrypted: !target.recipients.is_empty(),
        ..ArchiveRequest::default()
    }
}

pub fn object_of(ArchivedObject { name, bytes, plain_bytes, sha256, .. }: ArchivedObject) -> Object {
    Object { name, bytes, plain_bytes, sha256 }
}

/// The coordinator's knowledge of the archive.
pub struct Chain {
    pub catalog: Catalog,
    /// The moment at which the next tails begin. `None` before the first copy and after a gap.
    pub last: Option<MomentRecord>,
    /// The settings of `last`, if this coordinator has written them.
    settings: Option<Settings>,
}

impl Chain {
    /// Returns the chain as the archive has it now. Lists all moments only if `known` is not its end any more.
    pub async fn load(
        known: Option<Self>,
        target: &Arc<Target>,
        cluster_id: &str,
        now_ms: u64,
        patience: Duration,
    ) -> Result<Self, Failure> {
        let load = move |archive: &archive::Archive, _: &Target| {
            if let Some(mut chain) = known
                && chain.last.as_ref().is_none_or(|last| archive.moment(last.id, last.previous).is_ok())
            {
                chain.catalog.copies = archive.copies()?;
                return Ok(chain);
            }
            let catalog = archive.catalog()?;
            let newest = catalog.moments.iter().rfind(|(id, _)| id.time_ms <= now_ms + AHEAD_MAX_MS);
            let last = match newest.map(|(&id, &previous)| archive.moment(id, previous)).transpose() {
                Err(archive::Error::Missing(_) | archive::Error::Damaged(_)) => None,
                last => last?,
            };
            Ok(Self { catalog, last, settings: None })
        };
        target.run(cluster_id, patience, load).await
    }

    /// Returns true if the last moment can be restored.
    pub fn is_whole(&self) -> bool {
        self.last.as_ref().is_some_and(|last| self.catalog.route(last.id).is_some())
    }

    /// Returns true if nothing has changed between the last moment and `taken`.
    pub fn ends_at(&self, taken: &Taken) -> bool {
        let places =
            |parts: &BTreeMap<u64, GroupPart>| Vec::from_iter(parts.iter().map(|(&g, part)| (g, part.place)));
        self.settings.as_ref() == Some(&taken.settings)
            && self.last.as_ref().is_some_and(|last| places(&last.groups) == places(&taken.parts()))
    }

    /// Has the tails up to `taken` archived, and records the moment. If a log does not reach back to the last
    /// moment, the chain ends there, and only a moment that `gets_copy` begins a new one.
    pub async fn extend(
        &mut self,
        backups: &Backups,
        taken: &mut Taken,
        gets_copy: bool,
    ) -> Result<(), Failure> {
        let mut record = MomentRecord { id: taken.id, previous: None, groups: taken.parts(), settings: None };
        if let Some(last) = &self.last
            && !link(backups, taken, last, &mut record).await?
        {
            tracing::warn!(after = %last.id, "the archive has a gap, which a new copy will close");
        }
        if record.previous.is_none() && !gets_copy {
            self.last = None;
            return Ok(());
        }
        self.record(backups, taken, record).await
    }

    /// Records the moment before a flush, which is not after `taken`, and marks it. Does nothing if no tails lead to it.
    pub async fn extend_to_flush(
        &mut self,
        backups: &Backups,
        taken: &mut Taken,
        flush: &Flush,
    ) -> Result<(), Failure> {
        let Some(last) = &self.last else { return Ok(()) };
        if !flush.is_within(&last.groups) {
            let mut record =
                MomentRecord { id: flush.id, previous: None, groups: flush.groups.clone(), settings: None };
            if !flush.groups.keys().eq(taken.parts().keys())
                || !link(backups, taken, last, &mut record).await?
            {
                return Ok(());
            }
            self.record(backups, taken, record).await?;
        }
        // A moment that has overtaken this one is still before the flush, which waited until this one had arrived here.
        let last = self.last.as_ref().filter(|last| last.id.time_ms < flush.id.time_ms + FLUSH_WITHIN_MS);
        let Some(loss) = last.and_then(|last| Loss::of_flush(last.id, last.keys())) else { return Ok(()) };
        let target = backups.target()?;
        target
            .run(&taken.cluster_id, target.patience(Area::Tail), move |archive, _| {
                Ok(archive.put_loss(&loss)?)
            })
            .await
    }

    /// Writes the record of a moment whose tails are in the archive, with the settings of `taken`.
    async fn record(
        &mut self,
        backups: &Backups,
        taken: &Taken,
        mut record: MomentRecord,
    ) -> Result<(), Failure> {
        let target = &backups.target()?;
        let previous = self.last.as_ref().filter(|last| record.previous == Some(last.id));
        let loss = previous.and_then(|last| Loss::between(last.id, last.keys(), record.keys()));
        let has_changed = record.previous.is_none() || self.settings.as_ref() != Some(&taken.settings);
        let settings = has_changed.then(|| taken.settings.clone());
        let write = move |archive: &archive::Archive, target: &Target| {
            let put = |settings| archive.put_settings((Area::Tail, record.id), &settings, &target.recipients);
            record.settings = settings.map(put).transpose()?;
            loss.iter().try_for_each(|loss| archive.put_loss(loss))?;
            archive.put_moment(&record)?;
            Ok(record)
        };
        let record = target.run(&taken.cluster_id, target.patience(Area::Tail), write).await?;
        self.catalog.moments.insert(record.id, record.previous);
        (self.last, self.settings) = (Some(record), Some(taken.settings.clone()));
        Ok(())
    }
}

/// Has the tails from `last` to `record` archived through the streams of `taken`, and enters them into the record.
/// Returns false if a log has been purged. Deletes what was written unless all tails are whole.
async fn link(
    backups: &Backups,
    taken: &mut Taken,
    last: &MomentRecord,
    record: &mut MomentRecord,
) -> Result<bool, Failure> {
    let target = backups.target()?;
    let is_earlier = record.id != taken.id;
    let tails = taken.moment.groups.iter_mut().map(|stream| {
        let place = |moment: &MomentRecord| {
            let part = moment.groups.get(&stream.group().0);
            Some(part.map_or_else(LogPlace::default, |part| LogPlace {
                term: part.place.term,
                index: part.place.index,
            }))
        };
        let request = ArchiveRequest { after: place(last), ..request(record.id, &target) };
        let step = match is_earlier {
            true => Step::ArchiveEarlierTail(ArchiveRequest { until: place(record), ..request }),
            false => Step::ArchiveTail(request),
        };
        archive_tail(backups, stream, step)
    });
    let tails: Result<Option<BTreeMap<u64, Vec<Object>>>, _> =
        try_join_all(tails).await.map(|tails| tails.into_iter().collect());
    let Ok(Some(tails)) = tails else {
        target.discard(&taken.cluster_id, (Area::Tail, record.id)).await;
        return tails.map(|_| false);
    };
    record.groups.values_mut().zip(tails.into_values()).for_each(|(part, tail)| part.objects = tail);
    record.previous = Some(last.id);
    Ok(true)
}

async fn archive_tail(
    backups: &Backups,
    stream: &mut GroupStream,
    step: Step,
) -> Result<Option<(u64, Vec<Object>)>, Failure> {
    stream.send(step);
    let group = stream.group().0;
    let mut objects = Vec::new();
    let leader =
        |view: &ClusterView| view.leaders.iter().find(|hint| hint.group == group).map(|hint| hint.store_id);
    let first = leader(&backups.view.borrow());
    loop {
        let replaced = async {
            tokio::time::sleep(OBJECT_TIMEOUT).await;
            let _ = backups.view.subscribe().wait_for(|view| leader(view) != first).await;
        };
        let answer = tokio::select! {
            answer = stream.answer() => answer?,
            () = replaced => return Err(Failure::Transient(format!("the leader of group {group} has changed"))),
        };
        match answer {
            Answer::Archived(object) => objects.push(object_of(object)),
            Answer::Copied(_) => return Ok(Some((group, objects))),
            Answer::Purged(_) => return Ok(None),
            _ => return Err(stream.unexpected().into()),
        }
    }
}
