//! The job of a standby: continues its copy or makes a new one, and measures how old the standby's data is.
//!
//! The age needs no agreement between the clocks of the two clusters. The end of the journal in a reply is later than the
//! request, so once the standby has reached that end, it has every write that was acknowledged before the request.

use std::{
    cell::RefCell,
    collections::{BTreeSet, VecDeque},
    convert::Infallible,
    time::Duration,
};

use anyhow::{Context as _, anyhow};
use proto::v1::{ImportPhase::ImportFollowing, StandbyPage, StandbyRead, StandbyUsers};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use topology::SlotSet;

use super::{
    compare,
    feed::{self, Feed},
    settings, users,
};
use crate::live::{
    Halt, Status,
    batch::Batch,
    cluster::RETRY_PAUSE,
    follow, indexes,
    machine::{
        EarlierCopy, Note, Permit, Position, Server, Source,
        rules::{self, Resume},
    },
    master_link::{MasterLink, Stream, receive_file},
    origin::{Layout, Master},
    saved,
    steps::Steps,
    work::Work,
};

/// The pause after a reply without commands, and that after one with all commands so far.
const IDLE_PAUSE: Duration = Duration::from_millis(40);
const BUSY_PAUSE: Duration = Duration::from_millis(5);
/// The interval at which the age of the standby's data is renewed.
const AGE_INTERVAL: Duration = Duration::from_millis(20);
/// The number of ends at which every second one is forgotten.
const ENDS_MAX: usize = 4096;
const READ_ONLY_ORIGIN: &str = "the origin takes no writes, because it follows another server itself: repeat \
                                `miraft standby switch` if that was interrupted, or else follow that server";

/// The state of one run of the job.
struct Run<'a> {
    work: &'a Work,
    master_link: MasterLink,
    /// The ends of the origin's journal that the standby's data has not reached, each with the moment of its request.
    ends: RefCell<VecDeque<(u64, Instant)>>,
    users: watch::Sender<Option<StandbyUsers>>,
}

/// Continues the full copy, or makes a new one if the origin provably has all its writes.
pub(in crate::live) async fn run(work: &Work) -> Result<Infallible, Halt> {
    let status = work.status().await?;
    let mut feed = Feed::new(&work.origin, &status.notes);
    let witness = status.notes.witness.clone();
    let source = status.notes.sources.values().next().cloned();
    // After a switch, the cluster has exactly the writes up to its witness.
    let position = source.as_ref().map(|it| it.position.clone()).or_else(|| witness.clone()?.end);
    let read = StandbyRead { position: position.clone(), witness, follows: true, ..StandbyRead::default() };
    let (page, _) = feed.read(read).await?;
    let resume = rules::resume_standby(&status, &page)?;
    settings::raise_databases(work, &page).await?;
    let master = Master { address: feed.server().to_owned(), slots: SlotSet::all() };
    let server = Server { process: page.cluster_id.clone(), ..Server::default() };
    let run = |start: Position, has_file: bool| Run {
        work,
        master_link: MasterLink::new(work, master.clone(), server.clone(), start, has_file),
        ends: RefCell::default(),
        users: watch::Sender::new(page.users.clone()),
    };
    match (resume, position) {
        (Resume::Continue, Some(position)) => {
            work.progress.go_on();
            work.progress.witness.replace(status.notes.witness.clone());
            let run = run(position, false);
            run.beside(feed, &status, run.resume(source)).await
        }
        (Resume::Continue, None) => {
            Err(anyhow!("the origin continues a full copy that does not exist").into())
        }
        (Resume::Refill(permit), _) => {
            // The witness must not lie beyond the file, so it is taken first.
            let (now, _) = feed.read(StandbyRead { follows: true, ..StandbyRead::default() }).await?;
            let witness = now.reached().context("the origin keeps no journal")?;
            work.progress.witness.replace(Some(witness.clone()));
            let asked_at = (!now.has_given_up_writes()).then(Instant::now);
            let (start, keys, stream) = ask_for_file(work, feed.server()).await?;
            // A restore that has ended in between leaves no proof for a witness from its middle.
            if witness.end.as_ref().is_none_or(|end| end.id != start.id) {
                return Err(anyhow!("the origin has begun a new history").into());
            }
            let run = run(start, true);
            run.master_link.server.borrow_mut().keys = keys;
            run.beside(feed, &status, run.load(permit, &status, stream, asked_at)).await
        }
    }
}

/// Asks a proxy for a file of all keys. Returns the file's position, and the number of keys to expect.
async fn ask_for_file(work: &Work, server: &str) -> anyhow::Result<(Position, u64, Stream)> {
    let mut link = work.origin.connect(server).await.map_err(|error| anyhow!("{error}"))?;
    let keys = link.info("keyspace").await?.keys();
    link.call(&["REPLCONF", "rdb-only", "1", "capa", "eof", "capa", "miraft"]).await?;
    let start = feed::freeze(&mut link).await.with_context(|| format!("{server} gives no full copy"))?;
    Ok((start, keys, link.connection.into_stream()))
}

impl Run<'_> {
    /// Receives commands and users while `begin` provides the full copy, and then applies the commands.
    async fn beside(
        &self,
        feed: Feed<'_>,
        status: &Status,
        begin: impl Future<Output = Result<Source, Halt>>,
    ) -> Result<Infallible, Halt> {
        let apply = async {
            let source = begin.await?;
            tokio::select! {
                followed = follow::follow(self.work, &self.master_link, source, false) => followed?,
                never = self.renew_age() => match never {},
                never = compare::attend(self.work, &self.master_link) => match never {},
            }
            Err::<Infallible, _>(Halt::CopyAgain(follow::CANNOT_CONTINUE))
        };
        let mirror = users::mirror(self.work, self.users.subscribe());
        let (never, ..) = tokio::try_join!(apply, self.receive(feed, status), mirror)?;
        match never {}
    }

    /// Returns the source with which the full copy goes on. After a switch there is none yet, so it is stored first.
    async fn resume(&self, source: Option<Source>) -> Result<Source, Halt> {
        if let Some(source) = source {
            return Ok(source);
        }
        let start = self.master_link.start;
        let source = self.master_link.source(start, 0, Some(start));
        let mut steps = Steps::for_commands(self.work, &self.master_link.master.name(), 0);
        steps.send(Batch::default(), start, Some(source.clone())).await?;
        steps.drain().await.map(|()| source)
    }

    /// Replaces the cluster's data by a file of the origin. A full copy is deleted only once that file is on the disk.
    async fn load(
        &self,
        permit: Permit,
        status: &Status,
        mut stream: Stream,
        asked_at: Option<Instant>,
    ) -> Result<Source, Halt> {
        let Self { work, master_link, .. } = self;
        let file = master_link.file.as_ref().expect("a full copy has a file");
        let layout = Layout { masters: vec![master_link.master.clone()], is_cluster: false };
        let seen = [master_link.server.borrow().clone()];
        let libraries = RefCell::new(BTreeSet::new());
        let load = follow::load(work, master_link, file, &libraries, true);
        let source = if status.access == ImportFollowing {
            work.mark_beginning(EarlierCopy::Kept, "", &layout, &seen).await?;
            let part = saved::create(&work.room.dir, work.first_attempt, work.attempt)?;
            work.progress.go_on();
            file.fill(part.as_file().try_clone()?);
            receive_file(&mut stream, file, false).await?;
            let paths = saved::keep(vec![part]).await?;
            let advice = saved::advice_for_standby(&paths);
            work.delete_copy(permit, &advice, &layout, &seen).await?;
            load.await?
        } else {
            work.mark_beginning(
                status.notes.earlier_copy,
                status.saved().unwrap_or_default(),
                &layout,
                &seen,
            )
            .await?;
            work.progress.go_on();
            tokio::try_join!(load, receive_file(&mut stream, file, true))?.0
        };
        work.mirror_indexes(Some(&indexes::in_record(master_link.indexes.take())?)).await?;
        work.retain_libraries(|name| libraries.borrow().contains(name)).await?;
        work.progress.current_at.set(asked_at);
        follow::end_load(work).await?;
        Ok(source)
    }

    /// Fills the spool with the origin's commands. Closes it once the origin cannot continue, so that all received ones take effect.
    async fn receive(&self, mut feed: Feed<'_>, status: &Status) -> Result<(), Halt> {
        let Self { work, master_link, .. } = self;
        let mut position = master_link.source(master_link.start, 0, None).position;
        let mut hands_over = status.notes.hands_over;
        let mut is_hindered = false;
        let mut users_revision = None;
        loop {
            let read = StandbyRead {
                position: Some(position.clone()),
                witness: work.progress.witness.borrow().clone(),
                follows: true,
                users_revision,
                ..StandbyRead::default()
            };
            let asked_at = Instant::now();
            let (page, pieces) = match feed.read(read).await.map_err(Halt::from) {
                Ok((page, pieces)) if page.has_witness() && page.continues => (page, pieces),
                Err(Halt::Retry(error)) => {
                    work.progress.hinder(format!("the origin does not answer ({error}), and is tried again"));
                    // A recovered meta group may have other users under the same revision.
                    (is_hindered, users_revision) = (true, None);
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
                _ => break,
            };
            settings::raise_databases(work, &page).await?;
            work.progress
                .witness
                .replace(Some(page.reached().context("the origin names no witness")?.clone()));
            for piece in &pieces {
                master_link.commands.push_paced(piece).await?;
                position.offset += piece.len() as u64;
            }
            let end = page.end.as_ref().map_or(u64::MAX, |end| end.offset);
            if page.has_given_up_writes() {
                work.progress.hinder(READ_ONLY_ORIGIN.to_owned());
                is_hindered = true;
            } else {
                self.expect(end, asked_at);
                if std::mem::take(&mut is_hindered) {
                    work.progress.go_on();
                }
                if std::mem::take(&mut hands_over) {
                    work.cluster.clone().note(work.attempt, [Note::HandsOver(false)]).await?;
                }
            }
            users_revision = page.users.as_ref().map(|users| users.revision).or(users_revision);
            self.learn(page, &mut feed).await?;
            if position.offset >= end {
                sleep(if pieces.is_empty() { IDLE_PAUSE } else { BUSY_PAUSE }).await;
            }
        }
        master_link.commands.close();
        Ok(())
    }

    /// Takes the users and the proxies of the origin from a page.
    async fn learn(&self, page: StandbyPage, feed: &mut Feed<'_>) -> anyhow::Result<()> {
        if page.users.is_some() {
            self.users.send_replace(page.users);
        }
        if !page.servers.is_empty() && page.servers != feed.servers {
            self.work.cluster.clone().note(self.work.attempt, [Note::Servers(page.servers.clone())]).await?;
            self.work.standby.iter().for_each(|notes| notes.borrow_mut().servers.clone_from(&page.servers));
            feed.servers = page.servers;
        }
        Ok(())
    }

    /// Remembers that the origin's journal ended at this offset after the moment `asked_at`.
    fn expect(&self, end: u64, asked_at: Instant) {
        let mut ends = self.ends.borrow_mut();
        ends.pop_back_if(|(last, _)| *last == end);
        if ends.len() >= ENDS_MAX {
            *ends = ends.iter().copied().step_by(2).collect();
        }
        ends.push_back((end, asked_at));
    }

    async fn renew_age(&self) -> Infallible {
        loop {
            let committed = self.master_link.committed.get().max(self.master_link.start);
            while let Some((_, at)) = self.ends.borrow_mut().pop_front_if(|(end, _)| *end <= committed) {
                self.work.progress.current_at.set(Some(at));
            }
            sleep(AGE_INTERVAL).await;
        }
    }
}
