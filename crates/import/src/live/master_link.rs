//! The link to one master, as its Redis replica: puts its file and its commands into spools, and acknowledges what has taken effect.
//!
//! It acknowledges one byte less, because FAILOVER promotes the first Redis replica that has all of them. WAIT still works, because it
//! appends a command. Only a master that shuts down, and so waits for its Redis replicas, is told of the last byte.

use std::{
    cell::{Cell, RefCell},
    convert::Infallible,
    pin::pin,
    time::Duration,
};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use daemon::env::BoxIo;
use planted::Bug;
use resp::encode::{put_bulk, put_head};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    time::{Instant, interval, sleep, timeout},
};

use super::{
    Halt,
    cluster::RETRY_PAUSE,
    link::{Link, REPLY_TIMEOUT, text},
    machine::{Position, ReplicationRole, Server, Source},
    origin::Master,
    servers::observe,
    spool::Spool,
    work::Work,
};

const READ_BYTES: usize = 256 << 10;
/// The length of the random text that ends a file of unknown length.
const MARK_BYTES: usize = 40;
/// The intervals at which a new offset is acknowledged, and at which an old one is.
const ACK_EVERY: Duration = Duration::from_millis(20);
const KEEPALIVE: Duration = Duration::from_millis(500);
/// The time without an answer after which a master is reported.
const SILENT_AFTER: Duration = Duration::from_secs(5);

pub(super) type Stream = BufReader<BoxIo>;

/// The data that has arrived from one master.
pub(super) struct MasterLink {
    pub master: Master,
    /// The server as it was just before it was last asked for its commands.
    pub server: RefCell<Server>,
    /// The master's replication id, and the offset at which its commands begin.
    id: RefCell<String>,
    pub start: u64,
    /// The RDB file that precedes the commands, unless the master continues.
    pub file: Option<Spool>,
    pub commands: Spool,
    /// The offset up to which the commands are committed.
    pub committed: Cell<u64>,
    /// The offset after which commands wait in the spool, so that a standby can be compared at one position.
    pub limit: Cell<u64>,
    /// The record with the search indexes, if the file has one.
    pub indexes: Cell<Option<Bytes>>,
}

/// A master's answer to PSYNC.
struct Answer {
    stream: Stream,
    server: Server,
    id: String,
    /// The offset at which its commands begin, if a file comes first.
    new_start: Option<u64>,
}

/// Asks a master for the commands after a position.
async fn psync(work: &Work, server: &str, position: Option<&Position>) -> anyhow::Result<Answer> {
    let mut link = work.origin.connect(server).await?;
    let seen = observe(&mut link).await?;
    // No port is announced, so that no Sentinel can promote the cluster. Valkey needs the version to send fields that expire.
    link.ask(&["REPLCONF", "capa", "eof", "capa", "psync2", "capa", "miraft"]).await?;
    link.ask(&["REPLCONF", "version", "9.0.0"]).await?;
    let (id, offset) = position.map_or(("?", "-1".to_owned()), |it| (&*it.id, (it.offset + 1).to_string()));
    let answer = text(
        &link
            .call(&["PSYNC", id, &offset])
            .await
            .with_context(|| match &seen.role {
 ReplicationRole::Replica { master, is_linked: false } => format!(
                "{server} takes no Redis replica now, because it has no link to {master} (if that is or was this cluster, send \
                 the origin REPLICAOF NO ONE, and remove any `replicaof` from its configuration)"),
 _ => format!("{server} takes no Redis replica now"), })?,
    );
    let (id, new_start) = match Vec::from_iter(answer.split(' '))[..] {
        ["CONTINUE"] => (id, None),
        ["CONTINUE", id] => (id, None),
        ["FULLRESYNC", id, offset] => (id, Some(offset.parse()?)),
        _ => return Err(anyhow!("{server} answers PSYNC with \"{}\"", crate::printable(answer.as_bytes()))),
    };
    Ok(Answer { stream: link.connection.into_stream(), server: seen, id: id.to_owned(), new_start })
}

async fn read(stream: &mut Stream, buffer: &mut Vec<u8>, bytes_max: u64) -> anyhow::Result<()> {
    buffer.reserve(READ_BYTES);
    let read = timeout(REPLY_TIMEOUT, stream.take(bytes_max).read_buf(buffer)).await??;
    if read > 0 { Ok(()) } else { Err(anyhow!("it has closed the connection")) }
}

impl MasterLink {
    pub async fn connect(
        work: &Work,
        master: &Master,
        position: Option<&Position>,
    ) -> anyhow::Result<(Self, Stream)> {
        let Answer { stream, server, id, new_start } = psync(work, &master.address, position).await?;
        let offset = new_start.or(position.map(|it| it.offset)).unwrap_or(0);
        Ok((Self::new(work, master.clone(), server, Position { id, offset }, new_start.is_some()), stream))
    }

    /// Returns the empty spools for the commands after `start`, and for a file before them if it `has_file`.
    pub fn new(work: &Work, master: Master, server: Server, start: Position, has_file: bool) -> Self {
        let spool = || Spool::new(work.room.clone());
        Self {
            master,
            server: server.into(),
            id: start.id.into(),
            start: start.offset,
            file: has_file.then(spool),
            commands: spool(),
            committed: Cell::new(if has_file { 0 } else { start.offset }),
            limit: Cell::new(u64::MAX),
            indexes: Cell::default(),
        }
    }

    /// Returns the state of this master's stream at an offset.
    pub fn source(&self, offset: u64, db: u64, written: Option<u64>) -> Source {
        let position = Position { id: self.id.borrow().clone(), offset };
        Source { process: self.server.borrow().process.clone(), position, db, written }
    }

    /// Fills the spools. After a break it continues at their end, and closes them if the master cannot.
    /// A file that `is_paced` waits for room.
    pub async fn receive(&self, work: &Work, mut stream: Stream, is_paced: bool) -> Result<(), Halt> {
        if let Some(file) = &self.file {
            receive_file(&mut stream, file, is_paced).await.map_err(|halt| match halt {
                Halt::Retry(error) => Halt::Retry(
                    error.context(format!("{} has not sent all of its full copy", self.master.address)),
                ),
                halt => halt,
            })?;
        }
        let mut offset = self.start;
        loop {
            let is_stopping = Cell::new(false);
            let address = self.server.borrow().address.clone();
            let mut failure = tokio::select! {
                failure = self.receive_commands(work, &mut stream, &mut offset, &is_stopping) => failure,
                never = watch_master(work, &address, &is_stopping) => match never {},
            };
            stream = loop {
                let Halt::Retry(error) = failure else { return Err(failure) };
                work.progress
                    .hinder(format!("the link to the origin is down ({error:#}), and is tried again"));
                sleep(RETRY_PAUSE).await;
                match self.reconnect(work, offset).await {
                    Ok(Some(stream)) => break stream,
                    Ok(None) => {
                        self.commands.close();
                        return Ok(());
                    }
                    Err(error) => failure = error.into(),
                }
            };
            work.progress.go_on();
        }
    }

    async fn reconnect(&self, work: &Work, offset: u64) -> anyhow::Result<Option<Stream>> {
        let layout = work.origin.discover().await?;
        let Some(master) = layout.masters.iter().find(|master| master.slots == self.master.slots) else {
            return Ok(None);
        };
        let known = Position { id: self.id.borrow().clone(), offset };
        let Answer { stream, server, id, new_start } = psync(work, &master.address, Some(&known)).await?;
        work.progress.set_masters(&layout);
        Ok(new_start.is_none().then(|| {
            self.id.replace(id);
            self.server.replace(server);
            stream
        }))
    }

    async fn receive_commands(
        &self,
        work: &Work,
        stream: &mut Stream,
        offset: &mut u64,
        is_stopping: &Cell<bool>,
    ) -> Halt {
        let mut buffer = Vec::new();
        let mut ticks = interval(ACK_EVERY);
        let mut acknowledged = None::<(u64, Instant)>;
        let mut heard_at = Instant::now();
        loop {
            let step = tokio::select! {
                read = read(stream, &mut buffer, u64::MAX) => read.map_err(Halt::from).and_then(|()| {
                    (*offset, heard_at) = (*offset + buffer.len() as u64, Instant::now());
                    self.commands.push(&buffer).map(|()| buffer.clear())
                }),
                _ = ticks.tick() => match (self.committed.get().saturating_sub(u64::from(!is_stopping.get())), acknowledged) {
                    _ if heard_at.elapsed() > REPLY_TIMEOUT => Err(anyhow!("it has sent nothing for a minute").into()),
                    (committed, Some((earlier, at))) if committed == earlier && at.elapsed() < KEEPALIVE => Ok(()),
                    (committed, _) => {
                        acknowledged = Some((committed, Instant::now()));
                        acknowledge(stream, if work.planted.has(Bug::EarlyAcknowledgement) { *offset } else { committed }).await
                    }
                },
            };
            if let Err(halt) = step {
                return halt;
            }
        }
    }
}

/// Keeps a master from waiting for this link: notices that it shuts down, and ends a FAILOVER that has no other target.
/// Reports a master that does not answer.
async fn watch_master(work: &Work, address: &str, is_stopping: &Cell<bool>) -> Infallible {
    let look = async |link: Option<Link>| {
        let mut link = if let Some(link) = link { link } else { work.origin.connect(address).await? };
        is_stopping.set(!link.info("server").await?.text("shutdown_in_milliseconds").is_empty());
        let info = link.info("replication").await?;
        let is_stuck = match info.text("master_failover_state") {
            "waiting-for-sync" => info.rows("slave", "port").all(|(_, port)| port == 0),
            "failover-in-progress" => info.text("master_port") == "0",
            _ => false,
        };
        if is_stuck {
            tracing::warn!(
                origin = address,
                "aborting a FAILOVER, because the import cannot become a master"
            );
            link.call(&["FAILOVER", "ABORT"]).await?;
        }
        anyhow::Ok(link)
    };
    let mut link = None;
    loop {
        let mut looking = pin!(look(link.take()));
        link = match timeout(SILENT_AFTER, &mut looking).await {
            Ok(looked) => looked.ok(),
            Err(_) => {
                work.progress.hinder(format!("{address} does not answer, and the import waits for it: check that server and the network"));
                let looked = looking.await;
                work.progress.go_on();
                looked.ok()
            }
        };
        sleep(KEEPALIVE).await;
    }
}

async fn acknowledge(stream: &mut Stream, offset: u64) -> Result<(), Halt> {
    let mut command = Vec::new();
    put_head(&mut command, b'*', 3);
    ["REPLCONF", "ACK", &offset.to_string()].iter().for_each(|word| put_bulk(&mut command, word.as_bytes()));
    timeout(REPLY_TIMEOUT, async { stream.write_all(&command).await.and(stream.flush().await) }).await??;
    Ok(())
}

/// Receives `$length` or `$EOF:mark`, and the file. Nothing follows a mark until the Redis replica acknowledges.
pub(super) async fn receive_file(stream: &mut Stream, spool: &Spool, is_paced: bool) -> Result<(), Halt> {
    let mut line = Vec::new();
    while line.trim_ascii().is_empty() {
        line.clear();
        if timeout(REPLY_TIMEOUT, stream.take(2 * MARK_BYTES as u64).read_until(b'\n', &mut line)).await??
            == 0
        {
            return Err(anyhow!("it has closed the connection").into());
        }
    }
    let (mark, mut left) = match line.trim_ascii().strip_prefix(b"$") {
        Some(header) if header.starts_with(b"EOF:") => (&header[4..], u64::MAX),
        header => (
            &[][..],
            header.and_then(resp::number::parse_i64).context("it has sent no RDB file")?.cast_unsigned(),
        ),
    };
    let mut buffer = Vec::new();
    while left > 0 && (mark.is_empty() || buffer != mark) {
        let held = buffer.len();
        read(stream, &mut buffer, left).await?;
        left -= (buffer.len() - held) as u64;
        let passed = buffer.len().saturating_sub(mark.len());
        match is_paced {
            true => spool.push_paced(&buffer[..passed]).await?,
            false => spool.push(&buffer[..passed])?,
        }
        buffer.drain(..passed);
    }
    spool.close();
    Ok(())
}
