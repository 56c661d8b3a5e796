//! A connection to one server, with the replies in the forms that the other modules need.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use client::{Connection, Limits};
use resp::Reply;

pub(super) use crate::info::Info;

/// The limits of a connection to either side. A DUMP payload may be as long as a value.
pub const LIMITS: Limits =
    Limits { line_bytes: 64 << 10, bulk_bytes: 1 << 30, timeout: Duration::from_secs(4) };
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// The beginning of the cluster's error for a change while meta has no leader.
const WITHOUT_META: &str = "ERR The change is not confirmed";

/// An error reply.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.strip_prefix("ERR ").unwrap_or(.0))]
pub(super) struct Refused(pub String);

impl Refused {
    pub fn of(text: &[u8]) -> Self {
        Self(String::from_utf8_lossy(text).replace(char::is_control, " "))
    }

    pub fn code(&self) -> &str {
        self.0.split(' ').next().unwrap_or_default()
    }

    /// Returns true if an error says that another proxy or command has changed the marker first.
    pub fn is_replaced(error: &anyhow::Error) -> bool {
        error.downcast_ref().is_some_and(|it: &Self| it.code() == "REPLACED")
    }

    /// Returns true if the same command may succeed a little later.
    pub fn is_passing(&self) -> bool {
        ["UNKNOWN", "CLUSTERDOWN", "TRYAGAIN", "BUSY", "OVERLOADED", "MISCONF", "LOADING"]
            .contains(&self.code())
            || self.0.starts_with(WITHOUT_META)
    }
}

pub(super) fn items(reply: Reply) -> Vec<Reply> {
    if let Reply::Array(items) = reply { items } else { Vec::new() }
}

pub(super) fn bytes(reply: &Reply) -> Bytes {
    match reply {
        Reply::Bulk(bytes) | Reply::Status(bytes) => bytes.clone(),
        Reply::Int(number) => number.to_string().into(),
        _ => Bytes::new(),
    }
}

pub(super) fn text(reply: &Reply) -> String {
    String::from_utf8_lossy(&bytes(reply)).into()
}

/// Returns the value of a field in a reply of names and values, or `Null` if the field is missing.
pub(super) fn field(pairs: &[Reply], name: &str) -> Reply {
    pairs
        .as_chunks::<2>()
        .0
        .iter()
        .find(|pair| text(&pair[0]) == name)
        .map_or(Reply::Null, |pair| pair[1].clone())
}

/// Turns an error reply into an error.
pub(super) fn accepted(reply: Reply) -> anyhow::Result<Reply> {
    if let Reply::Error(text) = reply { Err(Refused::of(&text).into()) } else { Ok(reply) }
}

pub(super) struct Link {
    pub name: String,
    pub connection: Connection,
    db: u64,
}

impl Link {
    pub fn new(name: &str, mut connection: Connection) -> Self {
        connection.set_timeout(REPLY_TIMEOUT);
        Self { name: name.to_owned(), connection, db: 0 }
    }

    pub async fn send(&mut self) -> anyhow::Result<()> {
        self.connection.send().await.with_context(|| format!("cannot send to {}", self.name))
    }

    /// Reads the next reply, which may be an error reply.
    pub async fn reply(&mut self) -> anyhow::Result<Reply> {
        self.connection.value().await.with_context(|| format!("no reply from {}", self.name))
    }

    /// Sends a command, and returns its reply, which may be an error reply.
    pub async fn ask(&mut self, words: &[impl AsRef<[u8]>]) -> anyhow::Result<Reply> {
        self.connection.queue(words);
        self.send().await?;
        self.reply().await
    }

    pub async fn call(&mut self, words: &[impl AsRef<[u8]>]) -> anyhow::Result<Reply> {
        accepted(self.ask(words).await?)
    }

    /// Queues a SELECT unless the database is selected, and returns true if so. Its reply must be checked.
    pub fn queue_select(&mut self, db: u64) -> bool {
        let must_select = std::mem::replace(&mut self.db, db) != db;
        if must_select {
            self.connection.queue(&["SELECT", &db.to_string()]);
        }
        must_select
    }

    pub async fn select(&mut self, db: u64) -> anyhow::Result<()> {
        if self.queue_select(db) {
            self.send().await?;
            accepted(self.reply().await?)?;
        }
        Ok(())
    }

    pub async fn info(&mut self, section: &str) -> anyhow::Result<Info> {
        let reply = self
            .call(&["INFO", section])
            .await
            .with_context(|| format!("{} does not answer INFO", self.name))?;
        let lines = text(&reply);
        // It would seem to have no keys.
        ensure!(
            !lines.contains("\nmiraft_keyspace:unknown"),
            "{} cannot count its keys now: try again",
            self.name
        );
        Ok(Info::of(lines.lines()))
    }

    /// Returns the next names of a SCAN of `db`, and moves its cursor on. That is `None` after the last.
    pub async fn scan(&mut self, db: u64, cursor: &mut Option<Bytes>) -> anyhow::Result<Vec<Bytes>> {
        self.scan_with(db, cursor, &[b"COUNT", b"500"]).await
    }

    pub async fn scan_with(
        &mut self,
        db: u64,
        cursor: &mut Option<Bytes>,
        options: &[&[u8]],
    ) -> anyhow::Result<Vec<Bytes>> {
        self.select(db).await?;
        let from = cursor.take().unwrap_or_default();
        let mut page = items(self.call(&[&[&b"SCAN"[..], &from], options].concat()).await?);
        let names = items(page.pop().context("SCAN gave an unexpected reply")?);
        *cursor = page.first().map(bytes).filter(|next| next != "0");
        Ok(names.iter().map(bytes).collect())
    }
}

/// The cursor with which a scan begins.
pub(super) const FIRST: Option<Bytes> = Some(Bytes::from_static(b"0"));
