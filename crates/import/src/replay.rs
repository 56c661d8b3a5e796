//! Executes the commands of an append-only file in memory, on the keys that those commands use.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use commands::{Cx, DATABASES_MAX, Id, Reach, Spec};
use datatypes::{
    EncodingLimits, Kv as _,
    mem::MemKv,
    rdb::{self, file::Key},
};
use resp::{Protocol, Reply};

use crate::{
    Record, Records,
    action::{Action, action},
    printable,
    survey::{Survey, database},
};

/// An expiry time before this one (September 2001) comes from a time to live that was added to time 0.
const RELATIVE_MS_MAX: u64 = 1_000_000_000_000;

/// The keys and function libraries of a source after all of its commands.
pub(crate) struct Replay {
    survey: Survey,
    kv: MemKv,
    /// The source code of each function library, by its name.
    libraries: BTreeMap<String, Bytes>,
    /// The time of the import, in Unix milliseconds.
    now_ms: u64,
    /// The number of commands executed, which also seeds the ids of large collections.
    executed: u64,
}

impl Replay {
    pub fn run(source: &dyn Records, mut survey: Survey, now_ms: u64) -> anyhow::Result<Self> {
        let libraries = std::mem::take(&mut survey.libraries).into_iter().map(named).collect();
        let mut replay = Self { survey, kv: MemKv::default(), libraries, now_ms, executed: 0 };
        if replay.survey.commands > 0 {
            source.read("replaying", &mut |record| replay.apply(record))?;
        }
        Ok(replay)
    }

    /// Returns true if the replay has the final state of this key of the RDB part.
    fn holds(&self, key: &Key) -> bool {
        self.survey.is_used(&key.name)
    }

    /// Returns the databases that the import may write to.
    pub fn databases(&self) -> BTreeSet<u8> {
        (0..DATABASES_MAX)
            .filter(|db| self.survey.databases.contains(db) || self.kv.key_count(*db) > 0)
            .collect()
    }

    /// Returns the slots that the import may write to.
    pub fn slots(&self) -> &HashSet<u16> {
        &self.survey.slots
    }

    pub fn indexes(&self) -> Option<std::sync::Arc<search::Catalog>> {
        self.survey.indexes.clone()
    }

    pub fn libraries(&self) -> &BTreeMap<String, Bytes> {
        &self.libraries
    }

    /// Calls `visit` for each key in its final state: first those of `source` that no command uses, then those
    /// that the commands have left in memory. `activity` names the pass.
    pub fn for_each_key(
        &mut self,
        source: &dyn Records,
        activity: &'static str,
        mut visit: impl FnMut(Key) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        source.read(activity, &mut |record| match record {
            Record::Key(key) if !self.holds(&key) => visit(key),
            _ => Ok(()),
        })?;
        for db in 0..DATABASES_MAX {
            let mut cursor = Bytes::from("0");
            loop {
                let page = self.execute(Id::Scan.spec(), db, &[&cursor, b"16384", b"COUNT", b"1000"])?;
                let (next, names) = scan_page(&page).context("SCAN in memory gave an unexpected reply")?;
                for name in names {
                    let Reply::Bulk(payload) = self.execute(Id::Dump.spec(), db, &[&name])? else {
                        continue;
                    };
                    let expiry_ms = self
                        .expiry_ms(db, &name)?
                        .map(|ms| if ms < RELATIVE_MS_MAX { self.now_ms + ms } else { ms });
                    visit(Key { db: db.into(), name, expiry_ms, payload })?;
                }
                if next == "0" {
                    break;
                }
                cursor = next;
            }
        }
        Ok(())
    }

    fn apply(&mut self, record: Record) -> anyhow::Result<()> {
        match record {
            Record::Key(key) if self.holds(&key) => {
                let expiry = key.expiry_ms.map_or(0, |ms| ms.max(RELATIVE_MS_MAX)).to_string();
                let args: [&[u8]; 4] = [&key.name, expiry.as_bytes(), &key.payload, b"ABSTTL"];
                self.execute(Id::Restore.spec(), database(key.db)?, &args).map(drop)
            }
            Record::Command { db, words } => {
                let argv: Vec<&[u8]> = words.iter().map(|word| &word[..]).collect();
                self.command(database(db)?, &argv).with_context(|| {
                    let start: Vec<_> = argv.iter().take(2).map(|word| printable(word)).collect();
                    format!("cannot replay `{} …`; import a dump.rdb instead", start.join(" "))
                })
            }
            _ => Ok(()),
        }
    }

    fn command(&mut self, db: u8, argv: &[&[u8]]) -> anyhow::Result<()> {
        match action(argv) {
            Action::Execute(spec) => self.execute(spec, db, &argv[1..]).map(drop),
            Action::ChangeLibraries => self.change_libraries(&argv[1..]),
            Action::Ignore | Action::Unsupported => Ok(()),
        }
    }

    fn change_libraries(&mut self, args: &[&[u8]]) -> anyhow::Result<()> {
        match (&args[0].to_ascii_lowercase()[..], &args[1..]) {
            (b"load", [.., code]) => self.libraries.extend([named(Bytes::copy_from_slice(code))]),
            (b"delete", [name]) => drop(self.libraries.remove(&*String::from_utf8_lossy(name))),
            (b"flush", _) => self.libraries.clear(),
            (b"restore", [payload, policy @ ..]) => {
                if policy.iter().any(|word| word.eq_ignore_ascii_case(b"flush")) {
                    self.libraries.clear();
                }
                self.libraries
                    .extend(rdb::restore_libraries(payload)?.into_iter().map(|code| named(code.into())));
            }
            _ => {}
        }
        Ok(())
    }

    fn expiry_ms(&mut self, db: u8, key: &[u8]) -> anyhow::Result<Option<u64>> {
        Ok(match self.execute(Id::Pexpiretime.spec(), db, &[key])? {
            Reply::Int(ms) => u64::try_from(ms).ok(),
            _ => None,
        })
    }

    fn execute(&mut self, spec: &Spec, db: u8, args: &[&[u8]]) -> anyhow::Result<Reply> {
        self.executed += 1;
        let seed = self.executed;
        let protocol = Protocol::Resp2;
        let limits = EncodingLimits::DEFAULT;
        let cx = Cx {
            now_ms: self.now_ms,
            ttl_margin_ms: 0,
            spool: None,
            has_read_time: false,
            db,
            databases: DATABASES_MAX,
            seed,
            protocol,
            in_script: false,
            reach: Reach::All,
            limits,
        };
        let outcome = commands::replicated::execute(spec, &mut self.kv, args, &cx);
        outcome.map_err(|error| anyhow!("{}", String::from_utf8_lossy(&error.text())))
    }
}

/// Splits a reply of SCAN into the next cursor and the names of the keys.
fn scan_page(reply: &Reply) -> Option<(Bytes, Vec<Bytes>)> {
    let Reply::Array(page) = reply else { return None };
    let [Reply::Bulk(cursor), Reply::Array(names)] = &page[..] else { return None };
    let names = names.iter().map(|name| if let Reply::Bulk(name) = name { Some(name.clone()) } else { None });
    Some((cursor.clone(), names.collect::<Option<_>>()?))
}

/// Pairs the source code of a library with the name in its first line, `#!lua name=NAME`.
pub(crate) fn named(code: Bytes) -> (String, Bytes) {
    let first_line = code.split(|&byte| byte == b'\n').next().unwrap_or_default();
    let name = first_line
        .split(u8::is_ascii_whitespace)
        .find(|word| word.to_ascii_lowercase().starts_with(b"name="));
    let name = name.map_or(first_line, |word| &word["name=".len()..]);
    (String::from_utf8_lossy(name).replace(['"', '\''], ""), code)
}
