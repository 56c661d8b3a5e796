//! The INFO command: statistics of this proxy, and key counts from the groups. Fields for Redis features that
//! do not exist here get the values of a Redis that does not use them, because tools expect the fields.

mod commands;
mod persistence;
mod process;
mod traffic;

use std::{collections::BTreeSet, fmt::Write as _, rc::Rc, sync::Arc};

use ::commands::{DATABASES, Id, memory::Process};
use futures::future::join;
use resp::{Protocol, Reply};
use tokio::time::{Duration, timeout};
use topology::GroupId;

use super::is;
use crate::{
    clients::{ClientInfo, Side},
    command::Front,
    connection::Call,
    requests::internal::{Asker, ask_groups, ask_urgently},
    stats::{
        leaders::{AtReset, Counted},
        memory::process_memory,
    },
    worker::{Shared, Worker},
};

/// INFO's sections in output order, each with whether it is a default section.
const SECTIONS: [(&str, bool); 13] = [
    ("server", true),
    ("clients", true),
    ("memory", true),
    ("persistence", true),
    ("stats", true),
    ("replication", true),
    ("cpu", true),
    ("modules", true),
    ("commandstats", false),
    ("errorstats", true),
    ("latencystats", false),
    ("cluster", true),
    ("keyspace", true),
];

/// The timeout for collecting statistics from the groups; after it, INFO leaves those fields out.
const FIGURES_PATIENCE: Duration = Duration::from_secs(3);

const GROUPS_NOT_RESET: &str = "ERR expired_keys, keyspace_hits and keyspace_misses are not reset, all else is: a group \
                                does not answer, try again";

/// The client context needed to execute INFO, MEMORY STATS and CONFIG RESETSTAT.
pub struct Inquiry {
    worker: Rc<Worker>,
    client: Arc<ClientInfo>,
    side: Side,
    asker: Asker,
}

impl Inquiry {
    pub fn of(front: &Front) -> Self {
        Self {
            worker: front.conn.worker.clone(),
            client: front.conn.info.clone(),
            side: front.session.side,
            asker: front.asker(),
        }
    }

    /// Executes INFO for the sections named in `args`.
    pub async fn answer(&self, args: &[&[u8]]) -> Reply {
        let wanted = wanted(args);
        let figures = self.figures(&wanted).await;
        verbatim(self.text(&wanted, &figures))
    }

    /// Executes CONFIG RESETSTAT: resets the proxy's counters and records the groups' counters as the new
    /// baseline.
    pub async fn reset_stat(&self) -> Reply {
        let Worker { shared, backend, .. } = &*self.worker;
        shared.reset_counters();
        let answers = self.answers().await.unwrap_or_default();
        if answers.len() < backend.groups().len() {
            return Reply::error(GROUPS_NOT_RESET);
        }
        for (group, answer) in answers {
            if let Some(counted) = counted(&answer) {
                shared.at_reset.lock().remember(group, counted);
            }
        }
        Reply::OK
    }

    /// Executes MEMORY STATS.
    pub async fn memory_stats(&self) -> Reply {
        let figures = self.figures(&BTreeSet::from(["keyspace"])).await;
        let clients = self.worker.shared.clients.all();
        ::commands::memory::stats(&Process {
            memory: process_memory(self.worker.shared.startup_bytes),
            clients_bytes: clients.iter().map(|client| client.memory_bytes() as u64).sum(),
            keys: figures.map(|told| self.databases(&told).map(|(db, count)| (db, count.keys)).collect()),
        })
    }

    fn text(&self, wanted: &BTreeSet<&str>, figures: &Figures) -> String {
        let sections = SECTIONS.iter().filter(|(section, _)| wanted.contains(section));
        sections.map(|(section, _)| self.render(section, figures)).collect::<Vec<_>>().join("\r\n")
    }

    /// Collects statistics from all groups, if one of the requested sections needs them.
    async fn figures(&self, wanted: &BTreeSet<&str>) -> Figures {
        if !asks_groups(wanted) {
            return None;
        }
        let libraries = async { if wanted.contains("memory") { self.libraries().await } else { None } };
        let (answers, libraries) = join(self.answers(), libraries).await;
        let told = added(answers?, &mut self.worker.shared.at_reset.lock())?;
        let [libraries, functions] = libraries.unwrap_or_default();
        Some(Told { libraries, functions, ..told })
    }

    /// Returns the number of function libraries and of their functions. Any group can answer, because each
    /// has them all.
    async fn libraries(&self) -> Option<[u64; 2]> {
        let answers = ask_urgently(&*self.worker.backend, Id::LibraryStats, &[], Protocol::Resp2).await;
        let answer = answers.into_iter().find_map(Result::ok)?;
        let (stats, _) = resp::parse(&answer, Protocol::Resp2).ok()??;
        Some([named(&stats, "libraries_count")?, named(&stats, "functions_count")?])
    }

    async fn answers(&self) -> Option<Vec<(GroupId, Reply)>> {
        let asker = Asker { protocol: Protocol::Resp2, db: 0, ..self.asker };
        let asked = ask_groups(self.worker.backend.clone(), asker, Id::Figures, Vec::new());
        timeout(FIGURES_PATIENCE, asked).await.ok()?.ok()
    }

    /// Returns the non-empty databases with their key counts. The cluster listener shows only database 0.
    fn databases<'a>(&self, told: &'a Told) -> impl Iterator<Item = (usize, &'a Count)> {
        let shown = if self.side == Side::Cluster { 1 } else { usize::from(DATABASES) };
        told.databases.iter().take(shown).enumerate().filter(|(_, count)| count.keys > 0)
    }

    fn keyspace(&self, figures: &Figures) -> Fields {
        let used = figures.iter().flat_map(|told| self.databases(told));
        used.map(|(db, count)| {
            let Count { keys, expires, .. } = count;
            (format!("db{db}"), format!("keys={keys},expires={expires},avg_ttl={}", count.mean_ttl_ms()))
        })
        .collect()
    }

    fn render(&self, section: &str, figures: &Figures) -> String {
        let shared = &self.worker.shared;
        let mut out = String::new();
        let title = section[..1].to_ascii_uppercase() + &section[1..];
        line(&mut out, format_args!("# {}", if section == "cpu" { "CPU" } else { &title }));
        let fields = match section {
            "server" => process::server(self),
            "clients" => traffic::clients(shared),
            "memory" => process::memory(shared, figures),
            "persistence" => persistence::persistence(shared),
            "stats" => traffic::stats(shared, figures),
            "replication" => self.replication(),
            "cpu" => process::cpu(),
            "commandstats" => commands::calls(shared),
            "errorstats" => commands::errors(shared),
            "latencystats" => commands::latencies(shared),
            "cluster" => fields([("cluster_enabled", u8::from(self.side == Side::Cluster).to_string())]),
            "keyspace" => self.keyspace(figures),
            _ => Vec::new(),
        };
        for (name, value) in fields {
            line(&mut out, format_args!("{name}:{value}"));
        }
        out
    }

    /// Returns the fields of INFO replication. The backlog is empty, because announced replicas never lag.
    fn replication(&self) -> Fields {
        let mut shown = self.worker.cluster.role(self.side).fields();
        shown.push(("repl_backlog_size".to_owned(), setting(&self.worker.shared, "repl-backlog-size")));
        shown.extend(zeros(&["repl_backlog_first_byte_offset", "repl_backlog_histlen"]));
        shown
    }
}

pub fn run(front: &mut Front, args: &[&[u8]], call: Call) {
    let inquiry = Inquiry::of(front);
    let wanted = wanted(args);
    if !asks_groups(&wanted) {
        return front.reply(&verbatim(inquiry.text(&wanted, &None)));
    }
    let args: Vec<Vec<u8>> = args.iter().map(|arg| arg.to_vec()).collect();
    let token = front.open(call);
    front.conn.run_later(token, front.session.protocol, async move {
        let args: Vec<&[u8]> = args.iter().map(|arg| &arg[..]).collect();
        inquiry.answer(&args).await
    });
}

pub fn reset_stat(front: &mut Front, call: Call) {
    let inquiry = Inquiry::of(front);
    let token = front.open(call);
    front.conn.run_later(token, front.session.protocol, async move { inquiry.reset_stat().await });
}

pub fn memory_stats(front: &mut Front, call: Call) {
    let inquiry = Inquiry::of(front);
    let token = front.open(call);
    front.conn.run_later(token, front.session.protocol, async move { inquiry.memory_stats().await });
}

/// Statistics that the groups report, combined over all groups.
#[derive(Debug, Default, PartialEq, Eq)]
struct Told {
    scripts: u64,
    libraries: u64,
    /// The number of functions in all libraries.
    functions: u64,
    expired_keys: u64,
    hits: u64,
    misses: u64,
    databases: [Count; DATABASES as usize],
}

/// The number of keys in a database, and how many of them have a TTL.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Count {
    keys: u64,
    expires: u64,
    /// The sum of the remaining TTLs of all expiring keys, in milliseconds.
    ttl_ms: u128,
}

impl Count {
    fn mean_ttl_ms(&self) -> u128 {
        self.ttl_ms / u128::from(self.expires).max(1)
    }
}

/// The combined statistics of all groups, or `None` if a group did not reply.
type Figures = Option<Told>;

fn asks_groups(wanted: &BTreeSet<&str>) -> bool {
    ["memory", "stats", "keyspace"].iter().any(|section| wanted.contains(section))
}

/// Combines the groups' statistics. Key counts are summed; cached scripts are shared, so their maximum is
/// taken.
fn added(answers: Vec<(GroupId, Reply)>, at_reset: &mut AtReset) -> Figures {
    let mut sum = Told::default();
    for (group, answer) in answers {
        let number = |at| number(&answer, at);
        sum.scripts = sum.scripts.max(number(0)?);
        let [expired_keys, hits, misses] = at_reset.since(group, counted(&answer)?);
        sum.expired_keys += expired_keys;
        sum.hits += hits;
        sum.misses += misses;
        for (db, count) in sum.databases.iter_mut().enumerate() {
            let expires = number(4 + 2 * db + 1)?;
            count.keys += number(4 + 2 * db)?;
            count.expires += expires;
            // Storage nodes of an older version do not report the mean TTL.
            let mean_ttl_ms = number(4 + 2 * usize::from(DATABASES) + db).unwrap_or(0);
            count.ttl_ms += u128::from(expires) * u128::from(mean_ttl_ms);
        }
    }
    Some(sum)
}

/// Returns the integer at index `at` of a group's array reply.
fn number(answer: &Reply, at: usize) -> Option<u64> {
    let Reply::Array(numbers) = answer else { return None };
    match numbers.get(at) {
        Some(Reply::Int(number)) => u64::try_from(*number).ok(),
        _ => None,
    }
}

fn counted(answer: &Reply) -> Option<Counted> {
    Some([number(answer, 1)?, number(answer, 2)?, number(answer, 3)?])
}

/// Returns the integer that follows `name` in a list of names and values, searching nested lists too.
fn named(list: &Reply, name: &str) -> Option<u64> {
    let Reply::Array(items) = list else { return None };
    let behind = items.iter().position(|item| matches!(item, Reply::Bulk(text) if text == name));
    match behind {
        Some(at) => number(list, at + 1),
        None => items.iter().find_map(|item| named(item, name)),
    }
}

/// Returns the INFO sections that the arguments select, ignoring unknown names.
fn wanted(args: &[&[u8]]) -> BTreeSet<&'static str> {
    let all = args.iter().any(|arg| is(arg, "all") || is(arg, "everything"));
    let default = args.is_empty() || args.iter().any(|arg| is(arg, "default"));
    let is_wanted = |&&(section, is_default): &&(&str, bool)| {
        all || default && is_default || args.iter().any(|arg| is(arg, section))
    };
    SECTIONS.iter().filter(is_wanted).map(|(section, _)| *section).collect()
}

fn verbatim(text: String) -> Reply {
    Reply::Verbatim(*b"txt", text.into())
}

fn line(out: &mut String, text: std::fmt::Arguments<'_>) {
    // Writing to a string cannot fail.
    let _ = write!(out, "{text}\r\n");
}

type Fields = Vec<(String, String)>;

fn fields<const N: usize>(pairs: [(&str, String); N]) -> Fields {
    pairs.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn zeros(names: &[&str]) -> Fields {
    names.iter().map(|&name| (name.to_owned(), "0".to_owned())).collect()
}

/// Returns the value of a setting as CONFIG GET shows it.
fn setting(shared: &Shared, name: &str) -> String {
    let found = shared.settings.get(|known| known == name).pop();
    found.map(|(_, value)| String::from_utf8_lossy(&value).into_owned()).unwrap_or_default()
}
