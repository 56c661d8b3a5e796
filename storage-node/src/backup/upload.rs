//! Writes one group's tail or copy to this node's archive, for the coordinator's stream in `export.proto`.

use std::{sync::Arc, time::Duration};

use archive::{Archive, Area, MomentId};
use commands::wire::put_bytes;
use datatypes::key;
use futures::future::join;
use proto::v1::{ArchiveRequest, ArchivedObject, ExportReply, ExportSignal, LogPlace, export_reply::Answer};
use raft_rocks::{GroupLog, LogId};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};
use tonic::Status;

use super::{Backups, Failure, target::Target};
use crate::{
    engine::{Checkpoint, Position},
    transfer::tail,
};

/// The replies of one stream of the export service.
pub type Replies = mpsc::Sender<Result<ExportReply, Status>>;

/// The plain size, in bytes, at which an object ends. It ends with the entry or pair that reaches this size.
const OBJECT_BYTES: usize = 8 << 20;

/// One group's part of a moment, which its leader writes to the archive.
#[derive(Clone)]
pub struct Upload {
    pub backups: Arc<Backups>,
    pub group: u64,
    pub replies: Replies,
}

impl Upload {
    /// Writes the entries after the request's place and up to `last`, and returns the last answer.
    pub async fn tail(
        self,
        request: ArchiveRequest,
        log: GroupLog,
        last: LogPlace,
    ) -> Result<Answer, Status> {
        let after = request.after.ok_or_else(|| Status::invalid_argument("a tail needs its start"))?;
        self.write(&request, Area::Tail, move |writer| {
            // The tail of a new group begins at index 0.
            if after.index > last.index
                || after.index > 0 && log.id_at(after.index).map(place_of) != Some(after)
            {
                return Ok(Answer::Purged(ExportSignal {}));
            }
            let mut next = after.index + 1;
            while next <= last.index {
                let entries = log.read_some(next, last.index + 1).unwrap_or_default();
                if entries.first().is_none_or(|entry| entry.log_id.index != next) {
                    return Ok(Answer::Purged(ExportSignal {}));
                }
                for entry in &entries {
                    tail::put_entry(&mut writer.plain, entry);
                    writer.flush_if_full()?;
                }
                next += entries.len() as u64;
            }
            writer.finish()
        })
        .await
    }

    /// Writes all pairs of a frozen state as the pages of a snapshot, and returns the last answer.
    pub async fn copy(self, request: ArchiveRequest, checkpoint: Arc<Checkpoint>) -> Result<Answer, Status> {
        let target = self.backups.target().map_err(status)?;
        let _one = target.copying.lock().await;
        self.write(&request, Area::Copy, move |writer| {
            let mut pairs = checkpoint.pairs_at(Position::default());
            while let Some((key, value)) = pairs.item() {
                put_bytes(&mut writer.plain, key);
                put_bytes(&mut writer.plain, value);
                writer.keys += u64::from(key::parse_head(key).is_some());
                writer.flush_if_full()?;
                pairs.next();
            }
            pairs.status().map_err(|error| Failure::Transient(format!("cannot read its data: {error}")))?;
            writer.finish()
        })
        .await
    }

    async fn write(
        self,
        request: &ArchiveRequest,
        area: Area,
        fill: impl FnOnce(&mut Writer<'_>) -> Result<Answer, Failure> + Send + 'static,
    ) -> Result<Answer, Status> {
        let id: MomentId = request.moment.parse().map_err(Status::invalid_argument)?;
        let target = self.backups.target().map_err(status)?;
        let state = self.backups.state();
        target.check_encryption(request.encrypted).map_err(status)?;
        if state.cluster_id.is_empty() {
            return Err(Status::aborted("its leader has not heard from meta yet"));
        }
        // Tails have no limit, because they must keep up with the writes.
        let rate = Some(target.rate).filter(|&rate| rate > 0 && area == Area::Copy);
        // Under a low limit, smaller objects keep the progress moving.
        let full = rate.map_or(OBJECT_BYTES, |rate| (rate as usize / 4).clamp(1, OBJECT_BYTES));
        let (group, (stored, objects)) = (self.group, mpsc::channel(1));
        let work = move |archive: &Archive, target: &Target| {
            let (plain, keys, number) = Default::default();
            fill(&mut Writer { archive, target, of: (area, id), group, full, stored, plain, keys, number })
        };
        let written = target.run(&state.cluster_id, target.patience(area), work);
        tokio::select! {
            (written, ()) = join(written, self.report(objects, rate)) => written.map_err(status),
            () = self.replies.closed() => Err(Status::cancelled("the coordinator has ended the stream")),
        }
    }

    /// Tells the coordinator of each stored object, at no more than `rate` plain bytes per second. The writer
    /// waits for that, and stops if this returns early because the coordinator is gone.
    async fn report(&self, mut objects: mpsc::Receiver<ArchivedObject>, rate: Option<u64>) {
        let mut previous = Instant::now();
        while let Some(object) = objects.recv().await {
            if let Some(rate) = rate {
                sleep_until(previous + Duration::from_secs_f64(object.plain_bytes as f64 / rate as f64))
                    .await;
                previous = Instant::now();
            }
            if self.replies.send(Ok(ExportReply { answer: Some(Answer::Archived(object)) })).await.is_err() {
                return;
            }
        }
    }
}

/// Returns the place of a log entry.
pub fn place_of(id: LogId) -> LogPlace {
    LogPlace { term: id.committed_leader_id().term, index: id.index }
}

fn status(failure: Failure) -> Status {
    match failure {
        Failure::Transient(cause) => Status::aborted(cause),
        Failure::Permanent(cause) => Status::failed_precondition(cause),
    }
}

/// Cuts data into objects and stores them.
struct Writer<'a> {
    archive: &'a Archive,
    target: &'a Target,
    of: (Area, MomentId),
    group: u64,
    /// The plain size, in bytes, at which an object ends.
    full: usize,
    stored: mpsc::Sender<ArchivedObject>,
    /// The next object's data, the keys in it, and its number.
    plain: Vec<u8>,
    keys: u64,
    number: u64,
}

impl Writer<'_> {
    fn flush_if_full(&mut self) -> Result<(), Failure> {
        if self.plain.len() < self.full { Ok(()) } else { self.flush() }
    }

    fn flush(&mut self) -> Result<(), Failure> {
        let file = format!("{}-{}", self.group, self.number);
        let archive::Object { name, bytes, plain_bytes, sha256 } =
            self.archive.put(self.of, &file, &self.plain, &self.target.recipients)?;
        let object =
            ArchivedObject { name, bytes, plain_bytes, sha256, keys: std::mem::take(&mut self.keys) };
        self.plain.clear();
        self.number += 1;
        let sent = self.stored.blocking_send(object);
        sent.map_err(|_| Failure::Transient("the coordinator has ended the stream".to_owned()))
    }

    fn finish(&mut self) -> Result<Answer, Failure> {
        if !self.plain.is_empty() {
            self.flush()?;
        }
        Ok(Answer::Copied(ExportSignal {}))
    }
}
