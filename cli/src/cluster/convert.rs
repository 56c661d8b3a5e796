//! The steps that turn a filled hash into a namespace of the same name, in every database.
//!
//! The pending rule keeps all other commands away from the hash. The hash then gets another name, so that the rule can take
//! effect, and its fields move over. Each field is deleted only after it was copied, so every step can be repeated.

use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use client::{Connection, Limits};
use topology::{
    ClusterState,
    namespace::{CONVERTER, aside_name},
};

use crate::{
    login::{self, Login},
    target::Target,
};

const LIMITS: Limits =
    Limits { line_bytes: 4096, bulk_bytes: u32::MAX as u64, timeout: Duration::from_secs(60) };

pub(super) struct Conversion<'a> {
    proxy: Connection,
    key: &'a str,
    /// The name that the hash has meanwhile, which is in the same slot.
    aside: String,
    databases: u8,
}

impl<'a> Conversion<'a> {
    /// Connects to the first running proxy that accepts.
    pub async fn connect(
        key: &'a str,
        login: &Login,
        target: &Target,
        state: &ClusterState,
    ) -> anyhow::Result<Self> {
        let aside = aside_name(key);
        let mut failure = anyhow!("no proxy is running: start one");
        for (addresses, tls) in state.live_proxies().map(|(_, proxy)| login::ways_to(proxy, target)) {
            for address in addresses {
                match login.open(&address, tls.clone(), target.server_file().password(), LIMITS).await {
                    Ok(mut proxy) => {
                        proxy.list(&[b"CLIENT", b"SETNAME", CONVERTER.as_bytes()]).await?;
                        return Ok(Self { proxy, key, aside, databases: state.settings.databases });
                    }
                    Err(error) => failure = error.context(format!("cannot log in at {address}")),
                }
            }
        }
        Err(failure)
    }

    /// Fails if a database has a key of the hash's name that cannot become a namespace.
    pub async fn check(&mut self) -> anyhow::Result<()> {
        let key = self.key;
        let aside = &self.aside.clone();
        for db in 0..self.databases {
            self.ask(&["SELECT", &db.to_string()]).await?;
            let kind = self.ask(&["TYPE", key]).await?;
            if kind != "none" {
                ensure!(kind == "hash", "'{key}' in database {db} is a {kind}: delete or rename it first");
                ensure!(
                    self.ask(&["TTL", key]).await? == "-1",
                    "'{key}' in database {db} expires, which a namespace cannot: PERSIST it first"
                );
                ensure!(
                    self.ask(&["EXISTS", aside]).await? == "0",
                    "an earlier conversion has left '{aside}' in database {db}: rename it first"
                );
            }
        }
        Ok(())
    }

    /// Gives the hash its other name.
    pub async fn set_aside(&mut self) -> anyhow::Result<()> {
        let key = self.key;
        let aside = &self.aside.clone();
        for db in 0..self.databases {
            self.ask(&["SELECT", &db.to_string()]).await?;
            match self.ask(&["RENAMENX", key, aside]).await {
                Err(error) if error.to_string().contains("ERR no such key") => {}
                renamed => ensure!(renamed? == "1", "'{aside}' exists in database {db}: rename it"),
            }
        }
        Ok(())
    }

    /// Moves the fields into the namespace.
    pub async fn fill(&mut self) -> anyhow::Result<()> {
        // Each step waits for the one before, so none needs to borrow shards. A refusal only costs time.
        self.proxy.queue(&[&b"CLIENT"[..], b"ACROSS-GROUPS", b"FAST"]);
        self.proxy.send().await?;
        self.proxy.reply().await?;
        for db in 0..self.databases {
            self.ask(&["SELECT", &db.to_string()]).await?;
            self.move_fields().await?;
        }
        Ok(())
    }

    /// Moves the fields of the selected database, with their expiry times.
    async fn move_fields(&mut self) -> anyhow::Result<()> {
        let mut cursor = b"0".to_vec();
        let proxy = &mut self.proxy;
        let from = self.aside.as_bytes();
        let to = self.key.as_bytes();
        loop {
            let page = proxy.list(&[b"HSCAN", from, &cursor, b"COUNT", b"256"]).await?;
            let (next, pairs) = page.split_first().context("HSCAN has no cursor")?;
            let pairs: Vec<&[u8]> = pairs.iter().map(|element| &element.bytes[..]).collect();
            let fields: Vec<&[u8]> = pairs.iter().copied().step_by(2).collect();
            if !fields.is_empty() {
                let count = fields.len().to_string();
                let times = proxy
                    .list(&[&[b"HPEXPIRETIME", from, b"FIELDS", count.as_bytes()], &fields[..]].concat())
                    .await?;
                proxy.list(&[&[b"HSET", to], &pairs[..]].concat()).await?;
                let expiring: Vec<_> =
                    fields.iter().zip(&times).filter(|(_, time)| time.bytes != b"-1").collect();
                for (field, time) in &expiring {
                    // A field that has just expired has the time -2, whose absolute value lies in the past too.
                    proxy.queue(&[
                        b"HPEXPIREAT",
                        to,
                        time.bytes.strip_prefix(b"-").unwrap_or(&time.bytes),
                        b"FIELDS",
                        b"1",
                        field,
                    ]);
                }
                proxy.send().await?;
                for _ in expiring {
                    proxy.elements().await?;
                }
                proxy.list(&[&[b"HDEL", from], &fields[..]].concat()).await?;
            } else if cursor == b"0" && next.bytes == b"0" {
                return Ok(());
            }
            cursor.clone_from(&next.bytes);
        }
    }

    async fn ask(&mut self, words: &[&str]) -> anyhow::Result<String> {
        let reply = self.proxy.list(&Vec::from_iter(words.iter().map(|word| word.as_bytes()))).await?;
        Ok(reply.iter().map(|element| String::from_utf8_lossy(&element.bytes)).collect())
    }
}
