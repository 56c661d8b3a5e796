//! Follows the masters of an origin as their Redis replica: loads their files, and then applies their commands in steps.
//!
//! A step stores its position together with its effects, and never ends inside a transaction of the origin.

use std::{cell::RefCell, collections::BTreeSet, convert::Infallible, time::Duration};

use anyhow::anyhow;
use bytes::Bytes;
use commands::{Handler, Id};
use datatypes::rdb::{
    file::{FileError, HEADER_BYTES, Item, Reader},
    pieces::{Piece, Pieces},
};
use futures::future::try_join_all;
use planted::Bug;
use proto::v1::{
    ImportPhase::{ImportFollowing, ImportLoading},
    MarkerRequest,
};
use resp::request::{Decoded, Decoder};
use tokio::{sync::Notify, time::sleep};
use topology::slot_of;

use super::{
    Halt,
    batch::{Batch, Skipping, skipping, skips_key, skips_name},
    cluster::phase_change,
    indexes,
    loader::Loader,
    machine::{EarlierCopy, Loss, Note, Source, rules},
    master_link::MasterLink,
    messages, migration,
    origin::{Layout, Master},
    saved::{self, SavedFiles},
    spool::Spool,
    steps::Steps,
    stop,
    values::{INLINE_BYTES_MAX, decoding},
    work::Work,
};
use crate::{
    printable,
    skipping::{INDEXES, skips_command},
};

/// The cause after which the position is tried once more, before the full copy is deleted.
pub(super) const CANNOT_CONTINUE: &str = "the origin no longer has the commands after the cluster's position";
const SLOTS_MOVED: &str = "the origin has moved or flushed slots";
/// The interval at which the slots of a cluster are compared.
const WATCH_EVERY: Duration = Duration::from_secs(1);
/// The interval at which a second full copy looks whether its files have arrived.
const FILES_POLL: Duration = Duration::from_millis(2);
/// The interval at which commands beyond the limit look whether it has been raised.
pub(super) const LIMIT_POLL: Duration = Duration::from_millis(2);

/// Continues the full copy unless it `must_copy` again, or else makes a new one.
pub(super) async fn run(work: &Work, must_copy: &mut bool) -> Result<Infallible, Halt> {
    let layout = work.origin.discover().await?;
    migration::check_settled(&work.origin, &layout).await?;
    let status = work.status().await?;
    let resumes = !*must_copy && status.is_copied() && status.notes.slots == layout.slots();
    let source_of = |master: &Master| status.notes.sources.get(&master.name()).filter(|_| resumes);
    let connect =
        async |master| MasterLink::connect(work, master, source_of(master).map(|it| &it.position)).await;
    let (links, streams): (Vec<_>, Vec<_>) =
        try_join_all(layout.masters.iter().map(connect)).await?.into_iter().unzip();
    let files = links.iter().filter(|link| link.file.is_some()).count();
    let seen = Vec::from_iter(links.iter().map(|link| link.server.borrow().clone()));
    // The definitions are read after the files were begun, so the commands that follow lead to the origin's.
    let listed =
        indexes::at_origin(&work.origin.plan, &mut work.origin.connect(&layout.masters[0].address).await?)
            .await?;
    let mut unused_permit = None;
    if files > 0 {
        // Slots may have moved between the moments of two files.
        migration::check_settled(&work.origin, &layout).await?;
        let status = work.status().await?;
        let permit = rules::copy(&status, &seen, false)?;
        if files < links.len() {
            return Err(Halt::CopyAgain("one master of the origin cannot continue"));
        }
        unused_permit = work.begin(permit, &status, &layout, &seen, false).await?;
        *must_copy = false;
    }
    work.progress.set_masters(&layout);
    work.progress.go_on();
    let has_files = || links.iter().all(|link| link.file.as_ref().is_some_and(Spool::is_closed));
    let loaded = Notify::new();
    let replaces_copy = unused_permit.is_some();
    // The earlier full copy may have been given up because the files exceed the spool.
    let is_paced = !replaces_copy && status.notes.earlier_copy == EarlierCopy::Deleted;
    let unsaved = |error: std::io::Error| {
        let cause = format!("the new full copy cannot be saved in {} ({error})", work.room.dir.display());
        Halt::Stop(Loss::EarlyDeletion { cause, keys: status.keys }.into())
    };
    let mut parts = Vec::new();
    for spool in links.iter().filter_map(|link| link.file.as_ref()).filter(|_| replaces_copy) {
        let part = saved::create(&work.room.dir, work.first_attempt, work.attempt).map_err(unsaved)?;
        spool.fill(part.as_file().try_clone().map_err(unsaved)?);
        parts.push(part);
    }
    let receive = async {
        let received = try_join_all(
            links.iter().zip(streams).map(|(link, stream)| link.receive(work, stream, is_paced)),
        );
        match tokio::try_join!(received, watch(work, &layout)) {
            Err(moved @ Halt::CopyAgain(_)) if !replaces_copy => Err(moved),
            // Whole files are loaded whatever has become of the origin, because they may be all that is left of it.
            outcome if has_files() => {
                loaded.notified().await;
                outcome
            }
            Err(Halt::Stop(cause)) if replaces_copy => {
                Err(Halt::Stop(Loss::EarlyDeletion { cause: cause.to_string(), keys: status.keys }.into()))
            }
            outcome => outcome,
        }
    };
    let apply = async {
        if let Some(permit) = unused_permit {
            while !has_files() {
                sleep(FILES_POLL).await;
            }
            let paths = saved::keep(parts).await.map_err(unsaved)?;
            let advice = saved::advice(&paths, &work.address, &work.origin.plan);
            work.delete_copy(permit, &advice, &layout, &seen).await?;
        }
        let libraries = RefCell::new(BTreeSet::<String>::new());
        let sources = try_join_all(links.iter().map(async |link| match &link.file {
            Some(file) => load(work, link, file, &libraries, listed.is_some()).await,
            None => Ok(source_of(&link.master).cloned().unwrap_or_default()),
        }));
        let sources = sources.await?;
        work.mirror_indexes(listed.as_ref()).await?;
        if files > 0 {
            work.retain_libraries(|name| libraries.borrow().contains(name)).await?;
            end_load(work).await?;
            loaded.notify_one();
        } else {
            work.recognize_libraries(&status).await?;
        }
        try_join_all(
            links.iter().zip(sources).map(|(link, source)| follow(work, link, source, layout.is_cluster)),
        )
        .await
    };
    tokio::try_join!(receive, apply)?;
    Err(Halt::CopyAgain(CANNOT_CONTINUE))
}

/// Lets clients read the full copy, and removes the files that were saved in its place.
pub(super) async fn end_load(work: &Work) -> anyhow::Result<()> {
    let change = phase_change(work.attempt, ImportLoading, ImportFollowing, None);
    let saved_files = SavedFiles::in_dir(&work.room.dir);
    let mut notes = work.figures();
    if let Some(standby) = &work.standby {
        standby.borrow_mut().lacks_origin = false;
        notes.push(Note::LacksOrigin(false));
    }
    let request = MarkerRequest { notes: Note::encode(notes), ..change };
    saved_files.remove_needless(&work.cluster.clone().mark(request).await?).await;
    Ok(())
}

/// Passes a cluster's messages on, and ends the full copy once it has moved slots, because the commands of two masters have no common order.
async fn watch(work: &Work, layout: &Layout) -> Result<(), Halt> {
    if !layout.is_cluster {
        return Ok(());
    }
    let moved = async {
        while !work.origin.discover().await.is_ok_and(|now| now.slots() != layout.slots()) {
            sleep(WATCH_EVERY).await;
        }
    };
    tokio::select! {
        () = moved => Err(Halt::CopyAgain(SLOTS_MOVED)),
        never = messages::relay(work) => match never {},
    }
}

/// A function that decodes an item and returns it with its length, or returns `None` if the bytes end too early.
type Decode<S, T> = fn(&mut S, &[u8]) -> Result<Option<(T, usize)>, FileError>;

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
        let before = self.rest().len();
        let _ = self.more().await?;
        while self.buffer.len() < 2 * before && self.spool.take(&mut self.buffer).await? {}
        Ok(self.buffer.len() > before)
    }

    async fn more(&mut self) -> Result<bool, Halt> {
        self.buffer.drain(..std::mem::take(&mut self.read));
        self.buffer.shrink_to(2 * self.buffer.len().max(1 << 20));
        self.spool.take(&mut self.buffer).await
    }

    /// Returns what `decode` makes of the next bytes, which it is given again until they suffice, and its state after them.
    async fn next<S: Send + 'static, T: Send + 'static>(
        &mut self,
        mut state: S,
        decode: Decode<S, T>,
    ) -> Result<(S, T), Halt> {
        loop {
            let unread = self.rest().len();
            let mut outcome = decode(&mut state, &self.rest()[..unread.min(INLINE_BYTES_MAX)]);
            if unread > INLINE_BYTES_MAX && matches!(outcome, Ok(None)) {
                let buffer = std::mem::take(&mut self.buffer);
                let read = self.read;
                let with_all = move || {
                    let outcome = decode(&mut state, &buffer[read..]);
                    (outcome, state, buffer)
                };
                (outcome, state, self.buffer) = decoding(unread, with_all).await?;
            }
            match outcome {
                Ok(Some((decoded, length))) => {
                    self.read += length;
                    return Ok((state, decoded));
                }
                Ok(None) if self.double().await? => {}
                Ok(None) => return Err(anyhow!("the origin's full copy ends too early").into()),
                Err(FileError::SlotImport) => return Err(Halt::CopyAgain(SLOTS_MOVED)),
                Err(error) => {
                    return stop(format!(
                        "cannot read the origin's full copy ({error}): delete such keys there, and repeat the import"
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

/// Loads the file of a master, and records the position of its commands. Adds the names of its `libraries`.
pub(super) async fn load(
    work: &Work,
    link: &MasterLink,
    spool: &Spool,
    libraries: &RefCell<BTreeSet<String>>,
    knows_indexes: bool,
) -> Result<Source, Halt> {
    let name = link.master.name();
    let mut input = Input { spool, buffer: Vec::new(), read: 0 };
    let header: Decode<(), Reader> =
        |(), bytes| bytes.first_chunk().map(|header| Ok((Reader::new(header)?, HEADER_BYTES))).transpose();
    let next_item: Decode<Reader, Next> = |reader, bytes| match Pieces::begin(reader, bytes) {
        Some((pieces, length)) => Ok(Some((Next::Pieces(pieces), length))),
        None => Ok(reader.next_item(bytes)?.map(|(item, length)| (Next::Item(item), length))),
    };
    let next_piece: Decode<(Reader, Pieces), Piece> =
        |(reader, pieces), bytes| Ok(pieces.next(reader, bytes)?);
    let ((), mut reader) = input.next((), header).await?;
    // A master may still have keys of slots that it has given away, or has failed to take.
    let is_served = |key: &[u8]| link.master.slots.contains(slot_of(key));
    let mut loader = Loader::new(work, &name);
    loop {
        let (advanced, next) = input.next(reader, next_item).await?;
        reader = advanced;
        match next {
            Next::Item(Item::End) => break,
            Next::Item(Item::Metadata) => continue,
            Next::Item(Item::Indexes(record)) => {
                link.indexes.set(Some(record));
                continue;
            }
            Next::Item(Item::Unsupported { kind, .. }) if kind == INDEXES && knows_indexes => continue,
            Next::Item(Item::Library(_)) if skips_name(&work.origin.plan, "function") => continue,
            Next::Item(Item::Library(code)) => {
                let library = work.load_library(code).await?;
                libraries.borrow_mut().insert(library);
                continue;
            }
            Next::Item(Item::Unsupported { kind, key }) => loader.skip(&kind, &key)?,
            Next::Item(Item::Key(key)) if is_served(&key.name) && loader.takes(&key.name) => {
                loader.restore(&key).await?
            }
            Next::Item(Item::Key(_)) => {}
            Next::Pieces(mut pieces) => {
                let is_taken = is_served(&pieces.name) && loader.takes(&pieces.name);
                while !pieces.is_done() {
                    let (advanced, piece) = input.next((reader, pieces), next_piece).await?;
                    (reader, pieces) = advanced;
                    if is_taken {
                        loader.add(pieces.db, pieces.name.clone(), piece).await?;
                    }
                }
                loader.expire(pieces.db, &pieces.name, pieces.expiry_ms.filter(|_| is_taken)).await?;
            }
        }
        work.progress.copied.update(|keys| keys + 1);
    }
    loader.flush().await?;
    // A Redis replica passes on the commands of its own master, which do not begin with SELECT.
    let source = link.source(link.start, reader.info().stream_db, Some(link.start));
    let mut steps = Steps::for_keys(work, "stream", &name);
    steps.send(Batch::default(), link.start, Some(source.clone())).await?;
    steps.drain().await.map(|()| source)
}

/// The commands of one master that are not in a step yet.
struct Follower<'a> {
    work: &'a Work,
    link: &'a MasterLink,
    is_cluster: bool,
    db: u64,
    /// The complete commands, with the offset and the database after them.
    batch: Batch,
    end: (u64, u64),
    /// The offset after the last command that changes data.
    written: Option<u64>,
    /// The commands of the transaction that has begun.
    transaction: Option<Batch>,
}

/// Applies the commands of a master until their spool is closed.
pub(super) async fn follow(
    work: &Work,
    link: &MasterLink,
    source: Source,
    is_cluster: bool,
) -> Result<(), Halt> {
    let db = if work.planted.has(Bug::PositionWithoutDatabase) { 0 } else { source.db };
    let name = link.master.name();
    let mut input = Input { spool: &link.commands, buffer: Vec::new(), read: 0 };
    let mut offset = link.start;
    let mut decoder = Decoder::new(usize::MAX, true);
    let mut steps = Steps::for_commands(work, &name, offset);
    let mut follower = Follower {
        work,
        link,
        is_cluster,
        db,
        batch: Batch::default(),
        end: (offset, db),
        written: source.written,
        transaction: None,
    };
    loop {
        let decoded = decoder.decode(input.rest()).map_err(|error| {
            Halt::Stop(anyhow!("the origin sends no commands ({error}): import it by scanning"))
        })?;
        if let Decoded::Request { consumed } = decoded {
            offset += consumed as u64;
            if offset > link.limit.get() {
                follower.send(&mut steps).await?;
                steps.drain().await?;
                follower.count(&steps);
                while offset > link.limit.get() {
                    sleep(LIMIT_POLL).await;
                }
            }
            let argv = Vec::from_iter(decoder.args(input.rest()));
            // A library changes outside the steps, and must not get ahead of the keys.
            if argv.first().is_some_and(|name| name.eq_ignore_ascii_case(b"function")) {
                follower.send(&mut steps).await?;
                steps.drain().await?;
            }
            if let Err(halt) = follower.take(&argv, offset).await {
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
        follower.count(&steps);
        if matches!(decoded, Decoded::Incomplete { .. }) && !input.more().await? {
            steps.drain().await?;
            return Err(Halt::CopyAgain(CANNOT_CONTINUE));
        }
    }
}

impl Follower<'_> {
    /// Makes the committed steps known to the other parts of the job.
    fn count(&self, steps: &Steps<'_>) {
        let before = self.link.committed.replace(steps.committed).max(self.link.start);
        self.work.progress.applied.update(|bytes| bytes + steps.committed - before);
    }

    /// Sends the complete commands as a step, if there are any.
    async fn send(&mut self, steps: &mut Steps<'_>) -> Result<(), Halt> {
        let (offset, db) = self.end;
        if offset <= steps.position() {
            return Ok(());
        }
        let source = Some(self.link.source(offset, db, self.written));
        if self.work.planted.has(Bug::LatePosition) {
            steps.send(std::mem::take(&mut self.batch), steps.position(), source.clone()).await?;
        }
        steps.send(std::mem::take(&mut self.batch), offset, source).await
    }

    /// Takes the command that ends at `offset`.
    async fn take(&mut self, argv: &[&[u8]], offset: u64) -> Result<(), Halt> {
        let plan = &self.work.origin.plan;
        let progress = &self.work.progress;
        let Some((name, args)) = argv.split_first() else { return self.end_at(offset) };
        let spec = commands::resolve(argv).ok();
        let batch = self.transaction.as_mut().unwrap_or(&mut self.batch);
        match spec.map(|spec| (spec.id, spec.container())) {
            Some((Id::Select, _)) => self.db = resp::number::parse_i64(args[0]).unwrap_or(-1).cast_unsigned(),
            Some((Id::Multi, _)) => self.transaction = Some(Batch::default()),
            Some((Id::Exec, _)) => {
                self.transaction.take().into_iter().for_each(|queued| self.batch.append(queued))
            }
            Some((_, "ping" | "replconf" | "script")) => {}
            Some((Id::Publish | Id::Spublish, _))
                if args[0] == b"__sentinel__:hello" || self.work.standby.is_some() => {}
            Some((Id::Publish | Id::Spublish, _)) => {
                batch.messages.push(argv.iter().map(|word| Bytes::copy_from_slice(word)).collect())
            }
            _ if migration::is_announcement(argv) => {}
            _ if self.is_cluster && migration::empties_slots(argv) => {
                return Err(Halt::CopyAgain(SLOTS_MOVED));
            }
            _ if !plan.skipped.is_empty() && skips_name(plan, &String::from_utf8_lossy(name)) => {
                progress.count_skipped(true)
            }
            _ if spec.is_some_and(|spec| skips_command(&plan.skipped, spec)) => progress.count_skipped(true),
            _ if let Some(spec) = spec.filter(|spec| spec.is_search()) => {
                indexes::push(batch, spec.id, args)?
            }
            Some((_, "function")) => self.work.change_libraries(args).await?,
            Some((Id::Flushall | Id::Flushdb | Id::RestoreAsking, _)) if self.is_cluster => {
                return Err(Halt::CopyAgain(SLOTS_MOVED));
            }
            _ if let Some(spec) = spec.filter(|spec| matches!(spec.handler(), Some(Handler::Write(_)))) => {
                let keys = || spec.key_positions(args).map(|at| args[at]);
                if self.is_cluster && keys().any(|key| !self.link.master.slots.contains(slot_of(key))) {
                    return Err(Halt::CopyAgain(SLOTS_MOVED));
                }
                match skipping(plan, spec, args) {
                    Skipping::All => progress.count_skipped(true),
                    Skipping::Keys(skipped) => {
                        let db = self.work.database(self.db)?;
                        batch.push(db, spec, args);
                        skipped.into_iter().for_each(|key| batch.push(db, Id::Del.spec(), &[key]));
                    }
                    Skipping::Depends { copied, skipped } => {
                        return stop(format!(
                            "the origin's {} makes \"{}\" from the skipped key \"{}\": repeat the import, and let --skip-keys match both or neither",
                            spec.full_name,
                            printable(copied),
                            printable(skipped)
                        ));
                    }
                }
            }
            _ if args.first().is_some_and(|key| skips_key(plan, key)) => progress.count_skipped(true),
            _ => {
                let name = printable(name).to_lowercase();
                let key = args.first().map_or_else(String::new, |key| printable(key));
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
            if self.batch.end_at(offset, self.db) {
                self.written = Some(offset);
            }
        }
        Ok(())
    }
}
