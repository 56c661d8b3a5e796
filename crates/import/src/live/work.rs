//! The state that the parts of a job share, and its reports to the marker.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use planted::Planted;
use proto::v1::{MarkerRequest, Witness, import_plan::Method, marker_request::Step};
use tokio::{sync::Mutex, time::Instant};

use super::{
    Cluster, Halt, Origin, Status,
    machine::{EarlierCopy, Note, Notes, Permit, Server, TOO_FAST, Way, rules},
    origin::Layout,
    spool::Room,
    stop,
};

/// The time for which a hindrance lasts before it is reported, so that a failover is not.
const HINDERED_AFTER: Duration = Duration::from_secs(2);

/// The figures and the troubles of a job, which its heartbeats carry.
#[derive(Default)]
pub(super) struct Progress {
    /// The keys that were copied, and those that the origin had at the beginning.
    pub copied: Cell<u64>,
    pub expected: Cell<u64>,
    /// The bytes of the origin's commands that have taken effect.
    pub applied: Cell<u64>,
    skipped: Cell<u64>,
    /// The expected length of a scan's cut-over; 0 until it has copied everything once.
    pub pause_ms: Cell<u64>,
    /// The last request to a scan to catch up or to a standby to compare, and the last one that was met.
    pub sync: Cell<u64>,
    pub synced: Cell<u64>,
    /// True if the origin reports no changes to a scan. It is not probed again, because the cut-over would see those writes.
    pub is_unnotified: Cell<bool>,
    /// The lock that keeps a heartbeat with the figures of one copy from arriving after the next copy has begun.
    reporting: Mutex<()>,
    /// The lock under which one master at a time changes the function libraries and their note.
    pub changing_libraries: Mutex<()>,
    masters: RefCell<String>,
    hindrance: RefCell<Option<(String, Instant)>>,
    /// The end of all that a standby has received, which each step stores.
    pub witness: RefCell<Option<Witness>>,
    /// The moment before which a standby has every write that the origin had acknowledged.
    pub current_at: Cell<Option<Instant>>,
    /// A group time, and a moment that is no earlier.
    pub clock: Cell<Option<(u64, Instant)>>,
}

impl Progress {
    /// Goes on from the figures of an earlier job.
    pub fn resume(&self, notes: &Notes) {
        self.copied.set(notes.copied);
        self.expected.set(notes.expected);
        self.applied.set(notes.applied);
        self.skipped.set(notes.skipped);
    }

    pub fn count_skipped(&self, is_skipped: bool) {
        self.skipped.update(|count| count + u64::from(is_skipped));
    }

    pub fn set_masters(&self, layout: &Layout) {
        self.masters.replace(layout.addresses());
    }

    pub fn hinder(&self, cause: String) {
        let since = self.hindrance.take().map_or_else(Instant::now, |(_, since)| since);
        self.hindrance.replace(Some((cause, since)));
    }

    pub fn is_hindered(&self) -> bool {
        self.hindrance.borrow().is_some()
    }

    pub fn go_on(&self) {
        self.hindrance.take();
    }

    /// Returns the note with the age of a standby's copy, in the time of its own group. It never makes the standby's data seem newer.
    fn currency(&self) -> Option<Note> {
        let (at, (time_ms, read_at)) = self.current_at.get().zip(self.clock.get())?;
        let millis = |later: Instant, earlier: Instant| (later - earlier).as_millis() as u64;
        Some(Note::CurrentAt(Some((time_ms + millis(at, read_at)).saturating_sub(millis(read_at, at) + 1))))
    }
}

/// The state that the parts of a job share.
pub(super) struct Work {
    pub origin: Origin,
    pub cluster: Cluster,
    pub attempt: u64,
    pub first_attempt: u64,
    pub address: String,
    pub room: Rc<Room>,
    pub progress: Progress,
    pub planted: Planted,
    pub databases: Cell<u64>,
    /// The notes by which a standby reaches its origin; `None` in an ordinary import.
    pub standby: Option<RefCell<Notes>>,
}

impl Work {
    /// Returns the number of a database that the cluster has.
    pub fn database(&self, db: u64) -> Result<u8, Halt> {
        match u8::try_from(db) {
            Ok(number) if db < self.databases.get() => Ok(number),
            _ => stop(format!(
                "the origin uses database {db}, which the cluster lacks: raise `databases` with CONFIG SET"
            )),
        }
    }

    pub fn is_wanted(&self, status: &Status) -> bool {
        let has_work = match self.origin.plan.method() {
            Method::Back => status.way_back() == Some(Way::Client),
            Method::Follow | Method::Scan => status.is_unfinished(),
        };
        status.attempt == self.attempt && has_work
    }

    /// Returns the state of the import, unless this job is no longer wanted.
    pub async fn status(&self) -> Result<Status, Halt> {
        Some(self.cluster.clone().status().await?)
            .filter(|status| self.is_wanted(status))
            .ok_or(Halt::Replaced)
    }

    /// Returns the notes that describe the plan.
    pub fn description(&self, layout: &Layout) -> Vec<Note> {
        let plan = &self.origin.plan;
        let patterns = plan.skipped_keys.iter().map(|pattern| String::from_utf8_lossy(pattern).into());
        let mut notes = self.origin.notes(layout).to_vec();
        notes.extend([
            Note::Method(plan.method()),
            Note::SkippedNames(plan.skipped.clone()),
            Note::SkippedKeys(patterns.collect()),
        ]);
        notes.extend(self.standby.iter().flat_map(|notes| notes.borrow().way_to_origin()));
        notes
    }

    /// Returns the notes with the figures of the full copy, which a way back leaves as they are.
    pub fn figures(&self) -> Vec<Note> {
        let progress = &self.progress;
        match self.origin.plan.method() {
            Method::Back => Vec::new(),
            Method::Follow | Method::Scan => [
                Note::Copied(progress.copied.get()),
                Note::Expected(progress.expected.get()),
                Note::Behind(self.room.used.get()),
                Note::Applied(progress.applied.get()),
                Note::Skipped(progress.skipped.get()),
                Note::Notified(!progress.is_unnotified.get()),
                Note::PauseMs(progress.pause_ms.get()),
            ]
            .into_iter()
            .chain(progress.currency())
            .collect(),
        }
    }

    /// Returns the note with the end of all that a standby has received.
    pub fn witness(&self) -> Option<Note> {
        self.progress.witness.borrow().clone().map(|witness| Note::Witness(Some(witness)))
    }

    /// Returns a request to the marker that also shows that this job is alive.
    pub fn request(&self, step: Option<Step>, notes: impl IntoIterator<Item = Note>) -> MarkerRequest {
        MarkerRequest {
            attempt: self.attempt,
            step,
            notes: Note::encode(notes),
            is_heartbeat: true,
            replaced_attempt: 0,
        }
    }

    pub async fn heartbeat(&self, cluster: &mut Cluster, is_too_fast: bool) -> anyhow::Result<Status> {
        let progress = &self.progress;
        let _reporting = progress.reporting.lock().await;
        let problem = match progress.hindrance.borrow().clone() {
            Some((cause, since)) if since.elapsed() >= HINDERED_AFTER => cause,
            _ if is_too_fast => TOO_FAST.to_owned(),
            _ => String::new(),
        };
        let mut notes = self.figures();
        notes.extend([Note::Problem(problem), Note::Synced(progress.synced.get())]);
        notes.extend(Some(progress.masters.borrow().clone()).filter(|it| !it.is_empty()).map(Note::Masters));
        let status = cluster.mark(self.request(None, notes)).await?;
        progress.clock.set(Some((status.time_ms, Instant::now())));
        Ok(status)
    }

    /// Begins to load the masters of a layout. Deletes what was copied so far, or keeps a full copy and returns the permit.
    pub async fn begin(
        &self,
        permit: Permit,
        status: &Status,
        layout: &Layout,
        masters: &[Server],
        is_confirmed: bool,
    ) -> anyhow::Result<Option<Permit>> {
        let earlier = rules::earlier_copy(status, masters, self.origin.plan.method(), is_confirmed)?;
        let is_kept = earlier == EarlierCopy::Kept;
        if is_kept {
            self.progress.sync.update(|sync| sync.max(status.notes.sync));
        }
        self.mark_beginning(earlier, status.saved().unwrap_or_default(), layout, masters).await?;
        Ok(is_kept.then_some(permit))
    }

    /// Deletes the full copy that [`Self::begin`] has kept, and notes where its replacement is `saved`.
    pub async fn delete_copy(
        &self,
        _: Permit,
        saved: &str,
        layout: &Layout,
        masters: &[Server],
    ) -> anyhow::Result<()> {
        self.mark_beginning(EarlierCopy::Deleted, saved, layout, masters).await
    }

    /// Records the beginning of a full copy. Unless the `earlier` one is kept, that deletes all keys.
    pub async fn mark_beginning(
        &self,
        earlier: EarlierCopy,
        saved: &str,
        layout: &Layout,
        masters: &[Server],
    ) -> anyhow::Result<()> {
        let Progress { copied, expected, skipped, pause_ms, reporting, .. } = &self.progress;
        let _reporting = reporting.lock().await;
        [copied, skipped, pause_ms].iter().for_each(|figure| figure.set(0));
        self.progress.current_at.set(None);
        expected.set(masters.iter().map(|master| master.keys).sum());
        self.progress.set_masters(layout);
        let mut notes =
            [self.description(layout), self.figures(), vec![Note::Slots(layout.slots())]].concat();
        notes.extend([Note::FirstAttempt(self.first_attempt), Note::Saved(saved.to_owned())]);
        notes.extend([Note::EarlierCopy(earlier), Note::Stopped(false), Note::Problem(String::new())]);
        let is_kept = earlier == EarlierCopy::Kept;
        // A full copy that stays untouched keeps its history.
        if !is_kept || self.origin.plan.method() == Method::Scan {
            let sources = layout.masters.iter().zip(masters);
            notes.extend(sources.map(|(master, seen)| Note::Source(master.name(), seen.as_source())));
            notes.extend(self.witness());
        }
        notes.push(self.libraries_note().await?);
        let step = if is_kept { Step::Claim(true) } else { Step::Begin(true) };
        self.cluster.clone().mark(self.request(Some(step), notes)).await.map(drop)
    }
}
