//! The MIGRATE command: sends keys to another server, and deletes them here once that server has them.
//!
//! A key is deleted only if it is unchanged since it was sent; otherwise it is sent again. If the target is a
//! proxy of this cluster, it already sees the same keys, so nothing is sent or deleted.

mod target;

use std::{rc::Rc, time::Duration};

use bytes::Bytes;
use commands::{Args, CommandError, Id, glob, wire};
use resp::{Protocol, Reply};
use topology::slot_of;

use self::target::{Destination, Restore, RestoreOutcome};
use super::{is, syntax_error, watch::fetch_tokens};
use crate::{
    backend_api::{Submit, Target},
    clients::{Keyspace, ListenerKind},
    cluster::address_of,
    connection::ClientContext,
    forward::{namespaces, redirect},
    requests::{
        args::{borrow_args, copy_args},
        internal::{Caller, Request, malformed_reply, send_command, send_request},
    },
    worker::Call,
};

/// The maximum number of keys whose values MIGRATE holds in memory at once.
const KEYS_PER_CHUNK: usize = 16;
/// The maximum number of times MIGRATE sends keys that keep being modified during the transfer.
const ATTEMPTS_MAX: usize = 16;
const TIMEOUT_DEFAULT: Duration = Duration::from_millis(1000);

pub fn run(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let mut migration = match MigrateArgs::parse(args) {
        Ok(migration) => migration,
        Err(refusal) => return ctx.reply(&refusal),
    };
    let refusal = redirect::for_keys(&ctx.conn, args, call.spec);
    if let Some(refusal) = refusal.or_else(|| namespaces::refusal(ctx, args, call.spec)) {
        return ctx.reject(&refusal);
    }
    migration.keys.sort_by_cached_key(|key| slot_of(key));
    match by_slot(&migration.keys).count() {
        0 => return ctx.reply(&NO_KEY),
        2.. if ctx.session.keyspace == Keyspace::Announced => {
            return ctx.reject(&CommandError::CrossSlot.into());
        }
        _ => {}
    }
    let is_known = |port| ctx.worker.cluster.is_announced_at(&migration.host, port);
    let is_own_node = migration.port.parse().is_ok_and(is_known);
    if !is_own_node && !migration.is_among(&ctx.worker.shared.settings.migrate_to) {
        return ctx.reply(&Reply::error(
            "ERR this proxy may not connect to the target: add it to the option `migrate_to`",
        ));
    }
    if !migration.copies {
        migration.keys.iter().for_each(|key| ctx.session.written.record(Target::Slot(slot_of(key))));
    }
    let caller = Caller { protocol: Protocol::Resp2, outwaits_scripts: true, ..ctx.caller() };
    let net = ctx.worker.shared.env.net.clone();
    let asking = ctx.conn.info.listener == ListenerKind::Cluster;
    let source = Source { backend: ctx.worker.backend.clone(), caller };
    let is_same_cluster = is_own_node && migration.db == i64::from(caller.db);
    let token = ctx.reply_async(call, async move {
        if is_same_cluster {
            return source.has_any(&migration.keys).await;
        }
        let destination = Destination::new(&*net, &migration, asking);
        move_all(&source, destination, &migration).await.unwrap_or_else(|refusal| refusal)
    });
    ctx.hold_invalidations(token);
}

const NO_KEY: Reply = Reply::Simple("NOKEY");

/// The parsed arguments of MIGRATE.
struct MigrateArgs {
    host: String,
    port: String,
    db: i64,
    /// The timeout for each connect, write and read on the connection to the target server.
    timeout: Duration,
    copies: bool,
    replaces: bool,
    /// The arguments of AUTH on the target server; empty if no login is needed.
    login: Vec<Bytes>,
    keys: Vec<Bytes>,
}

impl MigrateArgs {
    /// Returns true if the target's host or address matches one of `patterns`, or if there are none.
    fn is_among(&self, patterns: &[String]) -> bool {
        let address = address_of(&self.host, self.port.parse().unwrap_or(0));
        let matches =
            |name: &str| patterns.iter().any(|pattern| glob::matches(pattern.as_bytes(), name.as_bytes()));
        patterns.is_empty() || matches(&address) || matches(&self.host)
    }

    fn parse(args: &[&[u8]]) -> Result<Self, Reply> {
        let text = |at: usize| String::from_utf8_lossy(args[at]).into_owned();

        let mut migration = Self {
            host: text(0),
            port: text(1),
            db: 0,
            timeout: TIMEOUT_DEFAULT,
            copies: false,
            replaces: false,
            login: Vec::new(),
            keys: copy_args(&args[2..3]),
        };
        let mut options = &args[5..];
        loop {
            options = match options {
                [] => break,
                [word, rest @ ..] if is(word, "COPY") => {
                    migration.copies = true;
                    rest
                }
                [word, rest @ ..] if is(word, "REPLACE") => {
                    migration.replaces = true;
                    rest
                }
                [word, _password, rest @ ..] if is(word, "AUTH") => {
                    migration.login = copy_args(&options[1..2]);
                    rest
                }
                [word, _user, _password, rest @ ..] if is(word, "AUTH2") => {
                    migration.login = copy_args(&options[1..3]);
                    rest
                }
                [word, keys @ ..] if is(word, "KEYS") => {
                    if !args[2].is_empty() {
                        return Err(Reply::error(
                            "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string",
                        ));
                    }
                    migration.keys = copy_args(keys);
                    break;
                }
                _ => return Err(syntax_error()),
            };
        }
        let numbers = Args::new(args);
        let timeout_ms = numbers.int(4)?;
        migration.db = numbers.int(3)?;
        if let Some(ms) = u64::try_from(timeout_ms).ok().filter(|&ms| ms > 0) {
            migration.timeout = Duration::from_millis(ms);
        }
        Ok(migration)
    }
}

/// Divides keys that are sorted by slot into those of each slot.
fn by_slot(keys: &[Bytes]) -> impl Iterator<Item = &[Bytes]> {
    keys.chunk_by(|one, next| slot_of(one) == slot_of(next))
}

/// Migrates all requested keys, a chunk at a time. Returns OK, NOKEY if none of them exists, or an error
/// reply.
async fn move_all(
    source: &Source,
    mut destination: Destination<'_>,
    migration: &MigrateArgs,
) -> Result<Reply, Reply> {
    if !migration.copies {
        source.check_writable(&migration.keys[0]).await?;
    }
    let mut any = false;
    for keys in by_slot(&migration.keys).flat_map(|keys| keys.chunks(KEYS_PER_CHUNK)) {
        any |= move_chunk(source, &mut destination, migration, keys).await?;
    }
    Ok(if any { Reply::OK } else { NO_KEY })
}

/// Migrates one chunk of keys, sending it again if a key changes meanwhile. Returns true if any of the keys
/// existed.
async fn move_chunk(
    source: &Source,
    destination: &mut Destination<'_>,
    migration: &MigrateArgs,
    keys: &[Bytes],
) -> Result<bool, Reply> {
    // The keys that the target server accepted in the previous attempt.
    let mut taken: Vec<Bytes> = Vec::new();
    for _ in 0..ATTEMPTS_MAX {
        let tokens = fetch_tokens(&*source.backend, source.caller, keys.to_vec()).await?;
        let restores = source.values(keys, |key| migration.replaces || taken.contains(key)).await?;
        let gone: Vec<Bytes> =
            taken.iter().filter(|key| restores.iter().all(|restore| restore.key != **key)).cloned().collect();
        if !gone.is_empty() {
            destination.delete(&gone).await?;
        }
        if restores.is_empty() {
            return Ok(!taken.is_empty());
        }
        let RestoreOutcome { keys: moved, refusal } = destination.restore(&restores).await;
        let watched: Vec<_> = keys.iter().zip(&tokens).filter(|(key, _)| moved.contains(key)).collect();
        let settled = migration.copies || watched.is_empty() || source.delete(&watched).await?;
        if let Some(refusal) = refusal {
            return Err(refusal);
        }
        if settled {
            return Ok(true);
        }
        taken = moved;
    }
    Err(Reply::error("IOERR keys were changed while they were sent, again and again; both servers have them"))
}

/// Access to the keys that are to be migrated.
struct Source {
    backend: Rc<dyn Submit>,
    caller: Caller,
}

impl Source {
    /// Returns the reply of a MIGRATE within this cluster: OK if any of the keys exists, else NOKEY.
    async fn has_any(&self, keys: &[Bytes]) -> Reply {
        let caller = Caller { flags: self.caller.flags | wire::FLAG_NO_TOUCH, ..self.caller };
        for keys in by_slot(keys).map(borrow_args) {
            match send_command(&*self.backend, caller, slot_of(keys[0]), Id::Exists, &keys).await {
                Ok(none) if none == b":0\r\n".as_slice() => {}
                Ok(error) if error.starts_with(b"-") => return Reply::Raw(error),
                Ok(_) => return Reply::OK,
                Err(error) => return error.into(),
            }
        }
        NO_KEY
    }

    /// Fails if the cluster takes no writes, as a standby does, so that the target gets no key that would also stay here.
    async fn check_writable(&self, key: &[u8]) -> Result<(), Reply> {
        // Renaming a key to itself is a write that changes nothing.
        match send_command(&*self.backend, self.caller, slot_of(key), Id::Renamenx, &[key, key]).await? {
            refusal if refusal.starts_with(b"-READONLY") => Err(Reply::Raw(refusal)),
            _ => Ok(()),
        }
    }

    /// Executes a transaction on keys in the slot of `key`.
    async fn execute(
        &self,
        key: &[u8],
        watched: Vec<u8>,
        commands: Vec<u8>,
        writes: bool,
    ) -> Result<Reply, Reply> {
        // The wrapping transaction uses database 0; each command inside it carries its own database.
        let caller = Caller { db: 0, ..self.caller };
        let spec = Id::Transaction.spec();
        let args = vec![watched.into(), commands.into()];
        let request = Request { writes, ..Request::new(caller, Target::Slot(slot_of(key)), spec, args) };
        let bytes = send_request(&*self.backend, &request, 0).await?;
        match resp::parse(&bytes, Protocol::Resp2) {
            Ok(Some((Reply::Error(_), _))) | Ok(None) | Err(_) => Err(Reply::Raw(bytes)),
            Ok(Some((reply, _))) => Ok(reply),
        }
    }

    /// Reads the DUMP payload and TTL of each existing key, in one transaction.
    async fn values(&self, keys: &[Bytes], replaces: impl Fn(&Bytes) -> bool) -> Result<Vec<Restore>, Reply> {
        let mut commands = Vec::new();
        for key in keys {
            self.put(&mut commands, Id::Dump, &[key]);
            self.put(&mut commands, Id::Pttl, &[key]);
        }
        let Reply::Array(replies) = self.execute(&keys[0], Vec::new(), commands, false).await? else {
            return Err(malformed_reply());
        };
        let (pairs, _) = replies.as_chunks();
        let mut restores = Vec::new();
        for (key, pair) in keys.iter().zip(pairs) {
            match pair {
                [Reply::Bulk(payload), Reply::Int(ttl_ms)] => restores.push(Restore {
                    key: key.clone(),
                    // For RESTORE, a TTL of 0 means no expiry.
                    ttl_ms: if *ttl_ms < 0 { 0 } else { (*ttl_ms).max(1) },
                    payload: payload.clone(),
                    replaces: replaces(key),
                }),
                [Reply::Error(refusal), _] => return Err(Reply::Error(refusal.clone())),
                _ => {}
            }
        }
        Ok(restores)
    }

    /// Deletes the migrated keys. Returns false, and deletes none, if one of them changed since it was
    /// watched.
    async fn delete(&self, watched: &[(&Bytes, &Bytes)]) -> Result<bool, Reply> {
        let mut tokens = Vec::new();
        let mut commands = Vec::new();
        for (key, token) in watched {
            wire::put_watched(&mut tokens, &wire::Watched { db: self.caller.db, token, key });
        }
        let keys: Vec<&[u8]> = watched.iter().map(|(key, _)| &key[..]).collect();
        self.put(&mut commands, Id::Del, &keys);
        Ok(matches!(self.execute(keys[0], tokens, commands, true).await?, Reply::Array(_)))
    }

    fn put<T: AsRef<[u8]>>(&self, commands: &mut Vec<u8>, id: Id, args: &[T]) {
        let args: Vec<&[u8]> = args.iter().map(AsRef::as_ref).collect();
        wire::put_command(commands, id as u16, wire::flags(Protocol::Resp2), self.caller.db, &args);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<MigrateArgs, String> {
        let args: Vec<&[u8]> =
            line.split(' ').map(|word| if word == "''" { &b""[..] } else { word.as_bytes() }).collect();
        MigrateArgs::parse(&args).map_err(|reply| match reply {
            Reply::Error(text) => String::from_utf8_lossy(&text).into_owned(),
            other => panic!("{other:?}"),
        })
    }

    #[test]
    fn options_are_read_in_any_order() {
        let migration = parsed("host 6379 '' 2 0 replace AUTH2 user KEYS copy KEYS a copy").ok().unwrap();
        assert!(migration.copies && migration.replaces);
        assert_eq!((migration.db, migration.timeout), (2, TIMEOUT_DEFAULT));
        assert_eq!(migration.login, ["user", "KEYS"]);
        assert_eq!(migration.keys, ["a", "copy"]);
        let migration = parsed("host 6379 key 0 50 AUTH hush").ok().unwrap();
        assert_eq!(
            (migration.keys, migration.login, migration.timeout),
            (vec!["key".into()], vec!["hush".into()], Duration::from_millis(50))
        );
    }

    #[test]
    fn wrong_options_are_refused_as_redis_does() {
        for (line, expected) in [
            ("h 1 k 0 0 AUTH", "ERR syntax error"),
            ("h 1 k 0 0 AUTH2 user", "ERR syntax error"),
            ("h 1 k 0 0 MOVE", "ERR syntax error"),
            ("h 1 k x 0", "ERR value is not an integer or out of range"),
            ("h 1 k 0 x", "ERR value is not an integer or out of range"),
            (
                "h 1 k 0 0 KEYS a",
                "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string",
            ),
        ] {
            assert_eq!(parsed(line).err().as_deref(), Some(expected), "{line}");
        }
    }
}
