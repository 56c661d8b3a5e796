//! Follows the masters of an origin as their replica: loads their files, and then applies their commands in steps.
//!
//! A step stores its position together with its effects, and never ends inside a transaction of the origin.

use std::{convert::Infallible, time::Duration};

use anyhow::anyhow;
use bytes::Bytes;
use commands::{Handler, Id};
use datatypes::rdb::{
    file::{FileError, HEADER_BYTES, Item, Reader},
    pieces::Pieces,
};
use futures::future::try_join_all;
use planted::Bug;
use proto::v1::{
    ImportPhase::{ImportFollowing, ImportLoading},
    MarkerRequest,
};
use resp::request::{Decoded, Decoder};
use tokio::time::sleep;
use topology::slot_of;

use super::{
    Halt, Status,
    batch::{Batch, Loader, skips_key, skips_name},
    cluster::{notes, phase_change},
    job::Work,
    origin::Layout,
    replica::Replica,
    servers::Servers,
    spool::Spool,
    status,
    steps::Steps,
    stop,
};
use crate::printable;

/// The cause after which the position is tried once more, before the copy is deleted.
pub(super) const CANNOT_CONTINUE: &str = "the origin no longer has the commands after the cluster's position";
const SLOTS_MOVED: &str = "the origin has moved or flushed slots";
/// The interval at which the slots of a cluster are compared.
const WATCH_EVERY: Duration = Duration::from_secs(1);

/// Continues the copy unless it `must_copy` again, or else makes a new one.
pub(super) async fn run(work: &Work, must_copy: &mut bool) -> Result<Infallible, Halt> {
    let (mut cluster, layout) = (work.cluster.clone(), work.origin.discover().await?);
    let status = cluster.status().await?;
    let resumes =
        !*must_copy && status.phase() == ImportFollowing && status.note(status::SLOTS) == layout.slots();
    let connect = async |master| {
        Replica::connect(work, master, status.position(&master.name()).filter(|_| resumes)).await
    };
    let (replicas, streams): (Vec<_>, Vec<_>) =
        try_join_all(layout.masters.iter().map(connect)).await?.into_iter().unzip();
    let files = replicas.iter().filter(|replica| replica.file.is_some()).count();
    if files == 0 {
        work.progress.set_masters(&layout);
        cluster.note(work.attempt, status::ORIGIN, work.origin.address.to_string()).await?;
    } else {
        let keys = Servers::of(&work.origin, &layout)
            .await?
            .infos("keyspace")
            .await?
            .iter()
            .map(|info| info.keys())
            .collect::<Vec<_>>();
        let has_lost_all =
            replicas.iter().zip(&keys).any(|(replica, &keys)| replica.file.is_some() && keys == 0);
        check_replaceable(work, &status, has_lost_all && !*must_copy)?;
        if files < replicas.len() {
            return Err(Halt::CopyAgain("one master of the origin cannot continue"));
        }
        work.begin(&layout, keys.iter().sum()).await?;
        *must_copy = false;
    }
    work.progress.go_on();
    let receive =
        try_join_all(replicas.iter().zip(streams).map(|(replica, stream)| replica.receive(work, stream)));
    let apply = async {
        if files > 0 {
            try_join_all(replicas.iter().map(|replica| load(work, replica))).await?;
            let change = phase_change(work.attempt, ImportLoading, ImportFollowing, None);
            cluster.mark(MarkerRequest { notes: work.figure_notes(), ..change }).await?;
        }
        let is_in_first_db = files > 0 || work.planted.has(Bug::PositionWithoutDatabase);
        let db_of = |replica: &Replica| {
            if is_in_first_db { 0 } else { status.figure(&format!("db:{}", replica.master.name())) }
        };
        try_join_all(replicas.iter().map(|replica| follow(work, replica, db_of(replica), layout.is_cluster)))
            .await
    };
    tokio::try_join!(receive, apply, watch(work, &layout))?;
    Err(Halt::CopyAgain(CANNOT_CONTINUE))
}

/// Stops the import if a new copy would delete data that the origin may no longer have.
fn check_replaceable(work: &Work, status: &Status, is_empty: bool) -> Result<(), Halt> {
    let (keys, address) = (status.0.keys, &work.origin.address);
    let cause = match status.origin() {
        _ if status.phase() != ImportFollowing || keys == 0 || work.origin.plan.accepts_empty => {
            return Ok(());
        }
        _ if is_empty => "has come back empty",
        known if known != address.to_string() => "does not continue the copy",
        _ => return Ok(()),
    };
    stop(format!(
        "{address} {cause}, and a new one would delete the cluster's {keys} keys: keep them with `miraft import close`, or \
         delete them by repeating the import with --replace"
    ))
}

/// Ends the copy once a cluster has moved slots, because the commands of two masters have no common order.
async fn watch(work: &Work, layout: &Layout) -> Result<(), Halt> {
    if !layout.is_cluster {
        return Ok(());
    }
    loop {
        sleep(WATCH_EVERY).await;
        if work.origin.discover().await.is_ok_and(|now| now.slots() != layout.slots()) {
            return Err(Halt::CopyAgain(SLOTS_MOVED));
        }
    }
}

/// The unread bytes of a spool.
struct Input<'a> {
    spool: &'a Spool,
    buffer: Vec<u8>,
    read: usize,
}

impl Input<'_> {
    fn rest(&self) -> &[u8] {
        &self.buffer[self.read..]
    }

    /// Waits until at least twice as many bytes are unread, or all. Returns false if there are no more.
    async fn double(&mut self) -> Result<bool, Halt> {
        let (before, _) = (self.rest().len(), self.more().await?);
        while self.buffer.len() < 2 * before && self.spool.take(&mut self.buffer).await? {}
        Ok(self.buffer.len() > before)
    }

    async fn more(&mut self) -> Result<bool, Halt> {
        self.buffer.drain(..std::mem::take(&mut self.read));
        self.buffer.shrink_to(2 * self.buffer.len().max(1 << 20));
        self.spool.take(&mut self.buffer).await
    }

    /// Returns what `decode` makes of the next bytes, which it is given again until they suffice.
    async fn next<T>(
        &mut self,
        mut decode: impl FnMut(&[u8]) -> Result<Option<(T, usize)>, FileError>,
    ) -> Result<T, Halt> {
        loop {
            match decode(self.rest()) {
                Ok(Some((decoded, length))) => {
                    self.read += length;
                    return Ok(decoded);
                }
                Ok(None) if self.double().await? => {}
                Ok(None) => return Err(anyhow!("the origin's copy ends too early").into()),
                Err(error) => {
                    return stop(format!(
                        "cannot read the origin's copy ({error}): delete such keys there, and repeat the import"
                    ));
                }
            }
        }
    }
}

/// The beginning of a collection that comes in pieces, or any other item of a file.
enum Next {
    Pieces(Pieces),
    Item(Item),
}

/// Loads the file of a master, and records the position of its commands.
async fn load(work: &Work, replica: &Replica) -> Result<(), Halt> {
    let Some(spool) = &replica.file else { return Ok(()) };
    let (name, mut input) = (replica.master.name(), Input { spool, buffer: Vec::new(), read: 0 });
    let header =
        |bytes: &[u8]| bytes.first_chunk().map(|header| Ok((Reader::new(header)?, HEADER_BYTES))).transpose();
    let (mut reader, mut loader) = (input.next(header).await?, Loader::new(work, &name));
    loop {
        let next = input.next(|bytes| match Pieces::begin(&mut reader, bytes) {
            Some((pieces, length)) => Ok(Some((Next::Pieces(pieces), length))),
            None => Ok(reader.next_item(bytes)?.map(|(item, length)| (Next::Item(item), length))),
        });
        match next.await? {
            Next::Item(Item::End) => break,
            Next::Item(Item::Metadata) => continue,
            Next::Item(Item::Library(_)) if skips_name(&work.origin.plan, "function") => continue,
            Next::Item(Item::Library(code)) => {
                work.change_libraries(&[b"LOAD", &code]).await?;
                continue;
            }
            Next::Item(Item::Unsupported { kind, key }) => loader.skip(&kind, &key)?,
            Next::Item(Item::Key(key)) if loader.takes(&key.name) => loader.restore(&key).await?,
            Next::Item(Item::Key(_)) => {}
            Next::Pieces(mut pieces) => {
                let is_taken = loader.takes(&pieces.name);
                while !pieces.is_done() {
                    let piece = input.next(|bytes| Ok(pieces.next(&mut reader, bytes)?)).await?;
                    if is_taken {
                        loader.add(pieces.db, &pieces.name, &piece).await?;
                    }
                }
                loader.expire(pieces.db, &pieces.name, pieces.expiry_ms.filter(|_| is_taken)).await?;
            }
        }
        work.progress.copied.update(|keys| keys + 1);
    }
    loader.flush().await?;
    let mut steps = Steps::for_keys(work, format!("stream:{name}"));
    let id = replica.id.borrow().clone();
    steps.send(Batch::default(), replica.start, notes([(&*format!("id:{name}"), id)])).await?;
    steps.drain().await
}

/// The commands of one master that are not in a step yet.
struct Follower<'a> {
    work: &'a Work,
    replica: &'a Replica,
    is_cluster: bool,
    db: u64,
    /// The complete commands, with the offset and the database after them.
    batch: Batch,
    end: (u64, u64),
    /// The commands of the transaction that has begun.
    transaction: Option<Batch>,
}

/// Applies the commands of a master until their spool is closed.
async fn follow(work: &Work, replica: &Replica, db: u64, is_cluster: bool) -> Result<(), Halt> {
    let (name, mut input) =
        (replica.master.name(), Input { spool: &replica.commands, buffer: Vec::new(), read: 0 });
    let (mut offset, mut decoder) = (replica.start, Decoder::new(usize::MAX, true));
    let mut steps = Steps::for_commands(work, format!("stream:{name}"), offset);
    let mut follower = Follower {
        work,
        replica,
        is_cluster,
        db,
        batch: Batch::default(),
        end: (offset, db),
        transaction: None,
    };
    loop {
        let decoded = decoder.decode(input.rest()).map_err(|error| {
            Halt::Stop(anyhow!("the origin sends no commands ({error}): import it by scanning"))
        })?;
        if let Decoded::Request { consumed } = decoded {
            offset += consumed as u64;
            if let Err(halt) = follower.take(&Vec::from_iter(decoder.args(input.rest())), offset).await {
                // The commands before the one that has stopped the import still take effect.
                follower.send(&mut steps).await?;
                return steps.drain().await.and(Err(halt));
            }
            input.read += consumed;
            if !follower.batch.is_full() {
                continue;
            }
        }
        let is_starved = matches!(decoded, Decoded::Incomplete { .. }) && input.spool.is_empty();
        if is_starved || follower.batch.is_full() {
            follower.send(&mut steps).await?;
        }
        while is_starved && input.spool.is_empty() && !steps.is_idle() {
            steps.settle().await?;
        }
        let before = replica.committed.replace(steps.committed).max(replica.start);
        work.progress.applied.update(|bytes| bytes + steps.committed - before);
        if matches!(decoded, Decoded::Incomplete { .. }) && !input.more().await? {
            steps.drain().await?;
            return Err(Halt::CopyAgain(CANNOT_CONTINUE));
        }
    }
}

impl Follower<'_> {
    /// Sends the complete commands as a step, if there are any.
    async fn send(&mut self, steps: &mut Steps<'_>) -> Result<(), Halt> {
        let (name, (offset, db)) = (self.replica.master.name(), self.end);
        if offset <= steps.position() {
            return Ok(());
        }
        let notes = notes([
            (&*format!("id:{name}"), self.replica.id.borrow().clone()),
            (&*format!("db:{name}"), db.to_string()),
        ]);
        if self.work.planted.has(Bug::LatePosition) {
            steps.send(std::mem::take(&mut self.batch), steps.position(), notes.clone()).await?;
        }
        steps.send(std::mem::take(&mut self.batch), offset, notes).await
    }

    /// Takes the command that ends at `offset`.
    async fn take(&mut self, argv: &[&[u8]], offset: u64) -> Result<(), Halt> {
        let (plan, progress) = (&self.work.origin.plan, &self.work.progress);
        let Some((name, args)) = argv.split_first() else { return self.end_at(offset) };
        let (spec, batch) =
            (commands::resolve(argv).ok(), self.transaction.as_mut().unwrap_or(&mut self.batch));
        match spec.map(|spec| (spec.id, spec.container())) {
            Some((Id::Select, _)) => self.db = resp::number::parse_i64(args[0]).unwrap_or(-1).cast_unsigned(),
            Some((Id::Multi, _)) => self.transaction = Some(Batch::default()),
            Some((Id::Exec, _)) => {
                self.transaction.take().into_iter().for_each(|queued| self.batch.append(queued))
            }
            Some((_, "ping" | "replconf" | "script")) => {}
            Some((Id::Publish | Id::Spublish, _)) if args[0] == b"__sentinel__:hello" => {}
            Some((Id::Publish | Id::Spublish, _)) => {
                batch.messages.push(argv.iter().map(|word| Bytes::copy_from_slice(word)).collect())
            }
            _ if !plan.skipped.is_empty() && skips_name(plan, &String::from_utf8_lossy(name)) => {
                progress.count_skipped(true)
            }
            Some((_, "function")) => self.work.change_libraries(args).await?,
            Some((Id::Flushall | Id::Flushdb | Id::RestoreAsking, _)) if self.is_cluster => {
                return Err(Halt::CopyAgain(SLOTS_MOVED));
            }
            _ if let Some(spec) = spec.filter(|spec| matches!(spec.handler(), Some(Handler::Write(_)))) => {
                let keys = || spec.key_positions(args).map(|at| args[at]);
                if self.is_cluster && keys().any(|key| !self.replica.master.slots.contains(slot_of(key))) {
                    return Err(Halt::CopyAgain(SLOTS_MOVED));
                } else if !plan.skipped_keys.is_empty()
                    && keys().next().is_some()
                    && keys().all(|key| skips_key(plan, key))
                {
                    progress.count_skipped(true);
                } else {
                    batch.push(self.work.database(self.db)?, spec, args);
                }
            }
            _ if self.is_cluster
                && [&b"SFLUSH"[..], b"TRIMSLOTS"].iter().any(|it| it.eq_ignore_ascii_case(name)) =>
            {
                return Err(Halt::CopyAgain(SLOTS_MOVED));
            }
            _ if args.first().is_some_and(|key| skips_key(plan, key)) => progress.count_skipped(true),
            _ => {
                let (name, key) = (
                    printable(name).to_lowercase(),
                    args.first().map_or_else(String::new, |key| printable(key)),
                );
                return stop(format!(
                    "Miraft lacks the origin's command {name}, here on \"{key}\": leave it out with --skip {name}"
                ));
            }
        }
        self.end_at(offset)
    }

    fn end_at(&mut self, offset: u64) -> Result<(), Halt> {
        if self.transaction.is_none() {
            self.end = (offset, self.db);
        }
        Ok(())
    }
}
