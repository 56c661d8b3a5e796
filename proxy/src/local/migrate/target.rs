//! The connection to the server to which MIGRATE sends keys.

use bytes::Bytes;
use client::{Connection, Limits};
use daemon::env::Net;
use resp::Reply;

use super::MigrateArgs;
use crate::cluster::address_of;

/// The maximum size of a reply from the target server. Redis answers these commands with one short line.
const REPLY_BYTES_MAX: u64 = 64 << 10;

/// The arguments of one RESTORE command on the target server.
pub struct Restore {
    pub key: Bytes,
    pub ttl_ms: i64,
    pub payload: Bytes,
    pub replaces: bool,
}

/// The outcome of sending some keys to the target server.
pub struct RestoreOutcome {
    /// The keys that the target server has restored.
    pub keys: Vec<Bytes>,
    /// The first error, if the target server did not restore all keys.
    pub refusal: Option<Reply>,
}

/// The target server of a MIGRATE, with a connection that is opened on first use.
pub struct Destination<'a> {
    net: &'a dyn Net,
    migration: &'a MigrateArgs,
    /// True to send RESTORE-ASKING and ASKING, as a Redis Cluster node does.
    asking: bool,
    open: Option<Connection>,
}

impl<'a> Destination<'a> {
    pub fn new(net: &'a dyn Net, migration: &'a MigrateArgs, asking: bool) -> Self {
        Self { net, migration, asking, open: None }
    }

    pub async fn restore(&mut self, restores: &[Restore]) -> RestoreOutcome {
        let mut keys = Vec::new();
        let refusal = self.restore_all(restores, &mut keys).await.err();
        RestoreOutcome { keys, refusal }
    }

    async fn restore_all(&mut self, restores: &[Restore], moved: &mut Vec<Bytes>) -> Result<(), Reply> {
        let mut open = self.begin().await?;
        let name: &[u8] = if self.asking { b"RESTORE-ASKING" } else { b"RESTORE" };
        for restore in restores {
            let ttl = restore.ttl_ms.to_string();
            let mut words = vec![name, &restore.key, ttl.as_bytes(), &restore.payload];
            words.extend(restore.replaces.then_some(&b"REPLACE"[..]));
            open.queue(&words);
        }
        send(&mut open).await?;
        // Read one reply for each key, also after a key was refused.
        let mut refused = Ok(());
        for restore in restores {
            match read_refusal(&mut open).await? {
                None => moved.push(restore.key.clone()),
                Some(refusal) => refused = refused.and(Err(refusal)),
            }
        }
        self.open = Some(open);
        refused
    }

    /// Deletes keys on the target server that were sent there and have since been deleted here.
    pub async fn delete(&mut self, keys: &[Bytes]) -> Result<(), Reply> {
        let mut open = self.begin().await?;
        if self.asking {
            open.queue(&["ASKING"]);
        }
        open.queue(&[&[Bytes::from("DEL")], keys].concat());
        execute(&mut open, 1 + usize::from(self.asking)).await?;
        self.open = Some(open);
        Ok(())
    }

    async fn begin(&mut self) -> Result<Connection, Reply> {
        match self.open.take() {
            Some(open) => Ok(open),
            None => self.log_in().await,
        }
    }

    async fn log_in(&self) -> Result<Connection, Reply> {
        let MigrateArgs { host, port, db, timeout, login, .. } = self.migration;
        let failed = || Reply::error("IOERR error or timeout connecting to the client");
        let address = port.parse().map(|port| address_of(host, port)).map_err(|_| failed())?;
        let limits = Limits { timeout: *timeout, ..Limits::lines(REPLY_BYTES_MAX) };
        let mut open = Connection::open(self.net, &address, limits).await.map_err(|_| failed())?;
        if !login.is_empty() {
            open.queue(&[&[Bytes::from("AUTH")], &login[..]].concat());
        }
        open.queue(&["SELECT", &db.to_string()]);
        execute(&mut open, 1 + usize::from(!login.is_empty())).await?;
        Ok(open)
    }
}

/// Sends the `count` queued commands, and fails at the first one that the target server refuses.
async fn execute(open: &mut Connection, count: usize) -> Result<(), Reply> {
    send(open).await?;
    for _ in 0..count {
        read_refusal(open).await?.map_or(Ok(()), Err)?;
    }
    Ok(())
}

async fn send(open: &mut Connection) -> Result<(), Reply> {
    open.send().await.map_err(|_| Reply::error("IOERR error or timeout writing to target instance"))
}

/// Reads the target server's next reply. Returns `None` on success, or else the error to pass on to the client.
async fn read_refusal(open: &mut Connection) -> Result<Option<Reply>, Reply> {
    match open.reply().await {
        Ok(client::Reply::Status(_) | client::Reply::Int(_)) => Ok(None),
        Ok(client::Reply::Error(text)) => {
            Ok(Some(Reply::Error([b"ERR Target instance replied with error: ", &text[..]].concat().into())))
        }
        _ => Err(Reply::error("IOERR error or timeout reading to target instance")),
    }
}
