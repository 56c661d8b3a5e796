//! The connection to the server to which MIGRATE sends keys.

use std::{io, time::Duration};

use bytes::{Bytes, BytesMut};
use daemon::env::{BoxIo, Net};
use resp::{
    Protocol, Reply,
    encode::{put_bulk, put_head},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

use super::MigrateArgs;
use crate::cluster::address_of;

/// The maximum size of a reply from the target server. Redis answers these commands with one short line.
const REPLY_BYTES_MAX: usize = 64 << 10;
const WRITE_BYTES_MAX: usize = 64 << 10;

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
    open: Option<TargetConnection>,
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
        let mut out = Vec::new();
        for restore in restores {
            self.put(&mut out, restore);
        }
        open.send(&out).await?;
        // Read one reply for each key, also after a key was refused.
        let mut refused = Ok(());
        for restore in restores {
            match open.read_status().await? {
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
        let mut out = Vec::new();
        if self.asking {
            put(&mut out, b"ASKING", std::iter::empty());
        }
        put(&mut out, b"DEL", keys.iter().map(|key| &key[..]));
        open.send(&out).await?;
        for _ in 0..=usize::from(self.asking) {
            if let Some(refusal) = open.read_status().await? {
                return Err(refusal);
            }
        }
        self.open = Some(open);
        Ok(())
    }

    async fn begin(&mut self) -> Result<TargetConnection, Reply> {
        match self.open.take() {
            Some(open) => Ok(open),
            None => self.log_in().await,
        }
    }

    async fn log_in(&self) -> Result<TargetConnection, Reply> {
        let MigrateArgs { host, port, db, timeout, login, .. } = self.migration;
        let failed = || Reply::error("IOERR error or timeout connecting to the client");
        let address = port.parse().map(|port| address_of(host, port)).map_err(|_| failed())?;
        let io = tokio::time::timeout(*timeout, self.net.dial(&address)).await;
        let Ok(Ok(io)) = io else { return Err(failed()) };
        let mut open = TargetConnection { io, received: BytesMut::new(), timeout: *timeout };
        let mut out = Vec::new();
        if !login.is_empty() {
            put(&mut out, &b"AUTH"[..], login.iter().map(|word| &word[..]));
        }
        put(&mut out, &b"SELECT"[..], [db.to_string().as_bytes()].into_iter());
        open.send(&out).await?;
        for _ in 0..=usize::from(!login.is_empty()) {
            if let Some(refusal) = open.read_status().await? {
                return Err(refusal);
            }
        }
        Ok(open)
    }

    fn put(&self, out: &mut Vec<u8>, restore: &Restore) {
        let name: &[u8] = if self.asking { b"RESTORE-ASKING" } else { b"RESTORE" };
        let ttl = restore.ttl_ms.to_string();
        let args = [&restore.key[..], ttl.as_bytes(), &restore.payload];
        put(out, name, args.into_iter().chain(restore.replaces.then_some(&b"REPLACE"[..])));
    }
}

fn put<'a>(out: &mut Vec<u8>, name: &[u8], args: impl Iterator<Item = &'a [u8]> + Clone) {
    put_head(out, b'*', 1 + args.clone().count());
    put_bulk(out, name);
    args.for_each(|arg| put_bulk(out, arg));
}

struct TargetConnection {
    io: BoxIo,
    received: BytesMut,
    /// The timeout for each single write or read.
    timeout: Duration,
}

impl TargetConnection {
    async fn send(&mut self, bytes: &[u8]) -> Result<(), Reply> {
        for piece in bytes.chunks(WRITE_BYTES_MAX) {
            let sent = timeout(self.timeout, async {
                self.io.write_all(piece).await?;
                self.io.flush().await
            });
            if !matches!(sent.await, Ok(Ok(()))) {
                return Err(Reply::error("IOERR error or timeout writing to target instance"));
            }
        }
        Ok(())
    }

    /// Reads the target server's next reply. Returns `None` on success, or else the error to pass on to the
    /// client.
    async fn read_status(&mut self) -> Result<Option<Reply>, Reply> {
        let Ok(Ok(reply)) = timeout(self.timeout, self.read()).await else {
            return Err(Reply::error("IOERR error or timeout reading to target instance"));
        };
        let Reply::Error(text) = reply else { return Ok(None) };
        let text = [b"ERR Target instance replied with error: ", &text[..]].concat();
        Ok(Some(Reply::Error(text.into())))
    }

    async fn read(&mut self) -> io::Result<Reply> {
        loop {
            let end = self.received.windows(2).position(|pair| pair == b"\r\n");
            if let Some(end) = end {
                let line = self.received.split_to(end + 2).freeze();
                return match resp::parse(&line, Protocol::Resp2) {
                    Ok(Some((reply, _))) if is_line(&reply) => Ok(reply),
                    _ => Err(io::ErrorKind::InvalidData.into()),
                };
            }
            if self.received.len() > REPLY_BYTES_MAX || self.io.read_buf(&mut self.received).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

fn is_line(reply: &Reply) -> bool {
    matches!(reply, Reply::Simple(_) | Reply::Status(_) | Reply::Error(_) | Reply::Int(_))
}
