//! SYNC, PSYNC and REPLCONF. The client gets an RDB file of the keys that it sees. For `redis-cli --rdb` that is all, and
//! [`replicas`](super::replicas) goes on for a replica.
//!
//! ```text
//! "\n"*  ["+FULLRESYNC id 0\r\n"]  "$EOF:" mark "\r\n"  file  mark        mark: 40 random bytes
//! "\n"*  ["+FULLRESYNC id 0\r\n"]  "\n"*  "$" length "\r\n"  file        without REPLCONF capa eof
//! "\n"*  "+FULLRESYNC id 0\r\n"  "\n"*  a bulk string of KeyDigests       after REPLCONF miraft-digests 1
//! ```
//!
//! An error is an ordinary reply as long as only newlines were sent. A later one closes the connection before
//! the end, so that the client cannot take the file for complete.

use std::{pin::pin, rc::Rc, time::Duration};

use bytes::Bytes;
use commands::{
    Id, StreamId,
    journal::cursor,
    rdb_export::{Version, Wanted},
};
use moment::Moment;
use prost::Message as _;
use proto::v1::ReplicationPosition;
use resp::Reply;
use tokio::time::{Instant, timeout};
use topology::Feature;

use super::{
    changes, import::origin::Identity, integer, is, journal::Groups, replicas::RedisReplica, syntax_error,
};
use crate::{
    clients::{Keyspace, ListenerKind},
    connection::{ClientContext, Connection, SyncOptions},
    export::{Destination, Export, ExportError, Request},
    settings::{Number, RDB_VERSIONS},
    worker::Call,
};

/// The interval between the newlines that show a waiting client, and the proxy, that the other is still there.
const KEEPALIVE: Duration = Duration::from_secs(1);
/// The number of moments that are taken to find one that a cursor of the change stream fits.
const CURSOR_ATTEMPTS: u32 = 3;

/// Executes REPLCONF.
pub fn replconf(ctx: &mut ClientContext, args: &[&[u8]]) {
    // Redis never answers these.
    if args.len() > 1 && (is(args[0], "ack") || is(args[0], "getack")) {
        if let Some((_, offset)) = ctx.worker.shared.replicas.lock().get_mut(&ctx.conn.info.id) {
            *offset = integer(args[1]).ok().map(i64::cast_unsigned);
        }
        return;
    }
    let outcome = match args.as_chunks() {
        (pairs, []) => {
            pairs.iter().try_for_each(|[name, value]| set_option(&mut ctx.session.sync, name, value))
        }
        _ => Err(syntax_error()),
    };
    ctx.reply(&outcome.map_or_else(|error| error, |()| Reply::OK));
}

fn set_option(options: &mut SyncOptions, name: &[u8], value: &[u8]) -> Result<(), Reply> {
    let shown = |text: &[u8]| text[..text.len().min(128)].escape_ascii().to_string();
    match name.to_ascii_lowercase().as_slice() {
        b"capa" if is(value, "miraft") => options.is_miraft = true,
        b"capa" => options.reads_end_mark |= is(value, "eof"),
        b"miraft-digests" => options.wants_digests = integer(value)? != 0,
        b"rdb-only" => options.rdb_only = integer(value)? != 0,
        b"rdb-filter-only" if value.is_empty() || is(value, "functions") => {
            (options.skips_keys, options.skips_functions) = (true, value.is_empty());
        }
        b"rdb-filter-only" => {
            return Err(Reply::error(format!("ERR Unsupported rdb-filter-only option: {}", shown(value))));
        }
        b"version" => {
            let major = value.split(|&byte| byte == b'.').next().and_then(resp::number::parse_i64);
            options.is_recent_valkey = major >= Some(9);
        }
        b"listening-port" => {
            options.listening_port = integer(value).ok().and_then(|port| port.try_into().ok()).unwrap_or(0)
        }
        b"ip-address" | b"rdb-no-compress" | b"rdb-no-checksum" => {}
        _ => return Err(Reply::error(format!("ERR Unrecognized REPLCONF option: {}", shown(name)))),
    }
    Ok(())
}

/// Executes SYNC or PSYNC.
pub fn sync(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    if let Some(refusal) = refusal(ctx, args, call) {
        return ctx.reject(&Reply::error(refusal));
    }
    let settings = &ctx.worker.shared.settings;
    let options = ctx.session.sync;
    let can_compare = ctx.worker.cluster.require(Feature::ComparedStandbys);
    // Another Miraft goes on with commands that were executed on the stored keys, and may write to this cluster's later.
    let keeps_expired = (options.is_miraft || options.wants_digests) && can_compare.is_ok();
    if let (true, Err(refusal)) = (options.wants_digests, can_compare) {
        return ctx.reject(&refusal);
    }
    let version = RDB_VERSIONS.get(settings.limit(Number::RdbVersion)).and_then(|word| word.parse().ok());
    let version = if options.is_recent_valkey { Some(80) } else { version };
    // A standby must get all data, whichever version is set for other clients.
    let version = version.filter(|_| !(options.is_miraft && options.rdb_only));
    let stall_timeout = Duration::from_secs(settings.limit(Number::ReplTimeoutS) as u64);
    let keys = !options.skips_keys && !options.wants_digests;
    let functions = !options.skips_functions;
    // A standby wants all keys, whichever slots this proxy is announced for.
    let slots = (ctx.session.keyspace == Keyspace::Announced && !options.is_miraft)
        .then(|| ctx.scope(false).slots().clone());
    let is_replica = !options.rdb_only && !options.wants_digests && !is_cluster_backup(ctx, call);
    let is_for_redis = !options.is_miraft && (is_replica || version.is_some());
    let wanted = Wanted { version: version.and_then(Version::of), is_for_redis };
    let request = Request { keys, slots, functions, keeps_expired, wanted, stall_timeout };
    let client = Client {
        conn: ctx.conn.clone(),
        groups: Groups::of(ctx),
        stall_timeout,
        is_miraft: options.is_miraft,
        reads_end_mark: options.reads_end_mark || is_cluster_backup(ctx, call),
    };
    if is_replica {
        let groups = Groups::of(ctx);
        // A replica names the next byte that it wants, counted from 1.
        let offset =
            args.get(1).and_then(|next| integer(next).ok()).unwrap_or(0).wrapping_sub(1).cast_unsigned();
        let wanted =
            args.first().map(|id| ReplicationPosition { id: String::from_utf8_lossy(id).into(), offset });
        let request = Request { slots: None, keys: true, functions: true, ..request };
        ctx.session.sync.is_replica = true;
        return ctx.conn.spawn_beside(
            ctx.reserve_reply(call),
            resp::Protocol::Resp2,
            RedisReplica::new(client, groups).serve(request, wanted, Identity::of(ctx)),
        );
    }
    let served = async move {
        match options.wants_digests {
            true => client.serve_digests(request).await.err(),
            false => client.serve(request, call.spec.id == Id::Psync).await,
        }
    };
    ctx.reply_after(call, served, |ctx, refused| {
        ctx.session.closing |= refused.is_none();
        refused.map_or(Reply::Raw(Bytes::new()), |error| Reply::error(format!("ERR {error}")))
    });
}

/// Returns true for `redis-cli --cluster backup`, which sends SYNC without any REPLCONF and reads an end mark.
fn is_cluster_backup(ctx: &ClientContext, call: Call) -> bool {
    let SyncOptions { reads_end_mark, rdb_only, .. } = ctx.session.sync;
    call.spec.id == Id::Sync
        && ctx.conn.info.listener == ListenerKind::Cluster
        && !reads_end_mark
        && !rdb_only
}

/// Returns the error for a client that may not or cannot receive an export.
fn refusal(ctx: &ClientContext, args: &[&[u8]], call: Call) -> Option<&'static str> {
    let session = &ctx.session;
    let gets_messages =
        ctx.conn.info.is_subscribed() || session.monitor.is_some() || session.tracking.is_some();
    Some(if !session.access.account().user.may_read_all_keys_with(session.db, call.spec, args) {
        "NOPERM an export contains every key, so its user needs the permission to read all keys (%R~*)"
    } else if args.len() > 2 {
        "ERR the cluster takes over from a master only with `miraft import cutover`"
    } else if gets_messages || ctx.conn.has_pending_replies() {
        "ERR SYNC and PSYNC are invalid with pending output"
    } else {
        return None;
    })
}

/// The connection that an export is written to.
pub(super) struct Client {
    pub conn: Rc<Connection>,
    /// The way to the journals; `None` while the cluster has processes without them.
    groups: Groups,
    pub reads_end_mark: bool,
    /// True for another Miraft, which goes on from the file's position in the journal.
    pub is_miraft: bool,
    /// The longest time for which the client may read nothing.
    stall_timeout: Duration,
}

impl Client {
    /// Sends an export. Returns its error if that can still be sent as a reply.
    async fn serve(self, request: Request, is_psync: bool) -> Option<ExportError> {
        let started = Instant::now();
        let client = &self.conn.info.peer;
        let export = match self.begin(request).await {
            Ok(export) => export,
            Err(error) => return Some(error),
        };
        let version = export.version();
        let held_us = export.held().as_micros() as u64;
        let cursor = export.cursor.map(|id| id.to_string());
        let position = export.replication.clone().filter(|_| self.is_miraft);
        let position = position.unwrap_or_else(|| ReplicationPosition { id: self.random_id(), offset: 0 });
        match self.send(export, is_psync.then_some(position)).await {
            Ok(()) => {
                let took_ms = started.elapsed().as_millis() as u64;
                tracing::info!(%client, version, held_us, took_ms, cursor, "sent an RDB file");
            }
            Err(error) => {
                tracing::warn!(%client, %error, "broke off an RDB file");
                self.conn.info.kill();
            }
        }
        None
    }

    /// Sends the position of a moment as soon as the cluster goes on, and then the digests of that moment's keys.
    async fn serve_digests(self, request: Request) -> Result<(), ExportError> {
        let mut export = self.begin(request).await?;
        let without_journal = || ReplicationPosition { id: self.random_id(), offset: 0 };
        self.announce(export.replication.clone().unwrap_or_else(without_journal)).await?;
        let mut reply = Vec::new();
        resp::encode::put_bulk(&mut reply, &self.keeping_alive(export.digests()).await?.encode_to_vec());
        self.write(&reply).await
    }

    async fn announce(
        &self,
        ReplicationPosition { id, offset }: ReplicationPosition,
    ) -> Result<(), ExportError> {
        self.write(format!("+FULLRESYNC {id} {offset}\r\n").as_bytes()).await
    }

    pub async fn begin(&self, request: Request) -> Result<Export, ExportError> {
        self.keeping_alive(async {
            let (moment, cursor) = self.freeze(request.keys).await?;
            Export::begin(moment, cursor, request).await
        })
        .await
    }

    /// Freezes the cluster, and returns the cursor that fits if the change stream is on. A cursor takes a commit, so a cluster
    /// that cannot write is exported without one.
    async fn freeze(&self, wants_cursor: bool) -> Result<(Moment, Option<StreamId>), ExportError> {
        let worker = &self.conn.worker;
        let mut attempts = 0;
        loop {
            attempts += 1;
            let moment = Export::freeze(&worker.shared.env, &worker.cluster.topologies()).await?;
            let Some(stamp) = moment.stamp.filter(|_| wants_cursor) else {
                return Ok((moment, None));
            };
            match changes::goes_on_after(&self.groups, &moment, stamp).await {
                Ok(true) => return Ok((moment, Some(cursor::after(stamp)))),
                Ok(false) if attempts < CURSOR_ATTEMPTS => {}
                outcome => {
                    tracing::warn!(error = ?outcome.err(), "an export has no cursor of the change stream, because a group has not confirmed it");
                    return Ok((moment, None));
                }
            }
        }
    }

    /// Sends newlines until `work` is done.
    async fn keeping_alive<T>(
        &self,
        work: impl Future<Output = Result<T, ExportError>>,
    ) -> Result<T, ExportError> {
        let mut work = pin!(work);
        loop {
            match timeout(KEEPALIVE, &mut work).await {
                Ok(outcome) => return outcome,
                Err(_) => self.write(b"\n").await?,
            }
        }
    }

    fn random_id(&self) -> String {
        (0..5).map(|_| format!("{:08x}", self.conn.worker.shared.env.entropy.next_u64() as u32)).collect()
    }

    /// Sends the file, after its position if the client has sent PSYNC.
    pub async fn send(
        &self,
        mut export: Export,
        position: Option<ReplicationPosition>,
    ) -> Result<(), ExportError> {
        if let Some(position) = position {
            self.announce(position).await?;
        }
        if !self.reads_end_mark {
            let length = self.keeping_alive(export.measure()).await?;
            self.write(format!("${length}\r\n").as_bytes()).await?;
            return export.write_exactly(length, self).await;
        }
        let mark = self.random_id();
        self.write(format!("$EOF:{mark}\r\n").as_bytes()).await?;
        export.write(self).await?;
        self.write(mark.as_bytes()).await
    }
}

impl Destination for Client {
    async fn write(&self, bytes: &[u8]) -> Result<(), ExportError> {
        timeout(self.stall_timeout, self.conn.write_part(bytes)).await.map_err(|_| ExportError::Stalled)?;
        if self.conn.is_disconnected() { Err(ExportError::Disconnected) } else { Ok(()) }
    }
}
