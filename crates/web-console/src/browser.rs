//! The key browser. It sends commands that only read to the proxy of this process, as the viewer, so that the proxy enforces
//! the viewer's rights.

use std::{net::SocketAddr, time::Duration};

use admin::names;
use anyhow::Context as _;
use client::{Connection, Element, Limits};
use commands::Id;
use daemon::{env::Env, local};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use serde::Serialize;

use crate::access::Viewer;

/// The bytes that are shown of a name, a string or an element, and the most rows of a value.
pub const TEXT_BYTES: usize = 1024;
pub const ROWS_MAX: usize = 100;
/// The most SCANs for one page of keys.
const SCANS_MAX: usize = 50;
const LIMITS: Limits =
    Limits { line_bytes: 4096, bulk_bytes: TEXT_BYTES as u64 + 1, timeout: Duration::from_secs(5) };

/// A page of keys, or the beginning of one key's value.
#[derive(Debug, Default, Serialize)]
pub struct Browsed {
    pub db: String,
    pub pattern: String,
    pub keys: Vec<Key>,
    /// The query of the next page, if there is one.
    pub next: Option<String>,
    pub value: Option<Value>,
    pub error: Option<String>,
}

#[derive(Debug, Serialize)]
pub struct Key {
    pub name: String,
    /// The query that shows the value, unless the name is too long.
    pub query: Option<String>,
}

#[derive(Debug, Serialize)]
pub struct Value {
    pub key: String,
    pub kind: String,
    pub ttl_s: Option<u64>,
    pub rows: Vec<Vec<String>>,
}

/// Connects to the proxy of this process for the client at `peer`. The proxy enters a failed login into ACL LOG.
pub async fn log_in(
    env: &Env,
    peer: SocketAddr,
    login: Option<(&[u8], &[u8])>,
) -> anyhow::Result<Connection> {
    const NO_PROXY: &str = "This process shows no keys. That needs a proxy with `key_browser`, and with a TCP port that demands no certificate.";
    // A viewer without a login is on this machine, though perhaps not at the address that protected mode wants.
    let io = env.local.dial_proxy(if login.is_some() { peer } else { local::ADDRESS });
    let mut proxy = Connection::new(io.context(NO_PROXY)?, LIMITS);
    if let Some((name, password)) = login {
        proxy.list(&[b"AUTH", name, password]).await?;
    }
    Ok(proxy)
}

impl Browsed {
    /// Fetches what the parameters `db`, `match`, `cursor` and `key` of a query ask for.
    pub async fn fetch(env: &Env, peer: SocketAddr, viewer: &Viewer, query: &str) -> Self {
        let text = |name, default: &str| {
            parameter(query, name)
                .filter(|value| !value.is_empty())
                .map_or(default.to_owned(), |value| String::from_utf8_lossy(&value).into_owned())
        };
        let mut page = Self { db: text("db", "0"), pattern: text("match", "*"), ..Self::default() };
        let filled = async {
            let db: u8 = page.db.parse().ok().context("Give the number of a database.")?;
            let mut proxy = log_in(env, peer, viewer.login()).await?;
            if db > 0 {
                proxy.list(&[b"SELECT", page.db.as_bytes()]).await?;
            }
            match parameter(query, "key") {
                Some(key) => page.value = Some(Value::read(&mut proxy, viewer, &key).await?),
                None => page.scan(&mut proxy, viewer, db, text("cursor", "0").into_bytes()).await?,
            }
            anyhow::Ok(())
        };
        page.error = filled.await.err().map(|error| error.to_string());
        page
    }

    async fn scan(
        &mut self,
        proxy: &mut Connection,
        viewer: &Viewer,
        db: u8,
        mut cursor: Vec<u8>,
    ) -> anyhow::Result<()> {
        let encoded = |bytes: &[u8]| percent_encode(bytes, NON_ALPHANUMERIC).to_string();
        for _ in 0..SCANS_MAX {
            let mut found = proxy
                .list(&[b"SCAN", &cursor, b"MATCH", self.pattern.as_bytes(), b"COUNT", b"100"])
                .await?
                .into_iter();
            cursor = found.next().context("SCAN has no cursor")?.bytes;
            for Element { bytes, .. } in found {
                let whole = Some(&bytes[..]).filter(|name| name.len() <= TEXT_BYTES);
                if viewer.may_read(Some(db), whole) {
                    self.keys.push(Key {
                        name: shown(&bytes),
                        query: whole.map(|name| format!("db={db}&key={}", encoded(name))),
                    });
                }
            }
            if cursor == b"0" || self.keys.len() >= ROWS_MAX / 2 {
                break;
            }
        }
        self.keys.sort_by(|one, other| one.name.cmp(&other.name));
        self.next = (cursor != b"0").then(|| {
            format!("db={db}&match={}&cursor={}", encoded(self.pattern.as_bytes()), encoded(&cursor))
        });
        Ok(())
    }
}

impl Value {
    async fn read(proxy: &mut Connection, viewer: &Viewer, key: &[u8]) -> anyhow::Result<Self> {
        if viewer.may_run(Id::ClientNoTouch) {
            proxy.call(&["CLIENT", "NO-TOUCH", "ON"]).await?;
        }
        let mut run = async |line: &str| {
            let mut words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            words.insert(1, key);
            proxy.list(&words).await
        };
        let text =
            |reply: Vec<Element>| reply.iter().map(|element| shown(&element.bytes)).collect::<String>();
        let kind = text(run("TYPE").await?);
        let ttl_s = if viewer.may_run(Id::Ttl) { text(run("TTL").await?).parse().ok() } else { None };
        // Each type has its command, the number of elements before the rows, and the number in a row.
        let (line, skipped, width) = match kind.as_str() {
            "string" if viewer.may_run(Id::Getrange) => (format!("GETRANGE 0 {TEXT_BYTES}"), 0, 1),
            "string" => ("GET".to_owned(), 0, 1),
            "list" => (format!("LRANGE 0 {ROWS_MAX}"), 0, 1),
            "set" => (format!("SSCAN 0 COUNT {ROWS_MAX}"), 1, 1),
            "hash" => (format!("HSCAN 0 COUNT {ROWS_MAX}"), 1, 2),
            "zset" => (format!("ZRANGE 0 {ROWS_MAX} WITHSCORES"), 0, 2),
            "stream" => (format!("XRANGE - + COUNT {ROWS_MAX}"), 0, 0),
            "array" => (format!("ARSCAN 0 {} LIMIT {ROWS_MAX}", i64::MAX), 0, 2),
            "ReJSON-RL" => ("JSON.GET".to_owned(), 0, 1),
            "MBbloom--" => ("BF.INFO".to_owned(), 0, 2),
            "vectorset" => (format!("VRANGE - + {ROWS_MAX}"), 0, 1),
            _ => anyhow::bail!("There is no such key."),
        };
        let elements: Vec<_> = run(&line).await?.into_iter().skip(skipped).collect();
        let rows: Vec<&[Element]> = match width {
            // The fields of a stream's entry lie deeper than its id.
            0 => elements.chunk_by(|_, next| next.depth > 2).collect(),
            _ => elements.chunks(width).collect(),
        };
        let rows = rows
            .into_iter()
            .take(ROWS_MAX)
            .map(|row| row.iter().take(ROWS_MAX).map(|element| shown(&element.bytes)).collect())
            .collect();
        Ok(Self { key: shown(key), kind, ttl_s, rows })
    }
}

fn shown(bytes: &[u8]) -> String {
    names::printable(&bytes[..bytes.len().min(TEXT_BYTES)])
        + if bytes.len() > TEXT_BYTES { "…" } else { "" }
}

/// Returns the value of a parameter in the query of a URL.
pub fn parameter(query: &str, name: &str) -> Option<Vec<u8>> {
    let value = query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
    Some(percent_decode_str(&value.replace('+', " ")).collect())
}
