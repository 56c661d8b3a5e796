//! The INFO command: statistics of this proxy, and key counts from the groups. Fields for Redis features that
//! do not exist here get the values of a Redis that does not use them, because tools expect the fields.

mod commands;
mod persistence;
mod process;
mod traffic;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{Display, Write as _},
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use ::commands::{DATABASES_DEFAULT, Id, memory::Process};
use ::import::live::Status;
use futures::future::join;
use resp::{Protocol, Reply};
use tokio::time::{Duration, timeout};
use topology::GroupId;

pub use self::process::process_cpu_seconds;
use super::{
    import::role::{Known, shown_to},
    is,
    journal::Groups,
    sentinel,
    standalone::{MODULE_VERSION, MODULES},
};
use crate::{
    clients::{ClientInfo, Keyspace, ListenerKind},
    connection::ClientContext,
    requests::{
        args::{borrow_args, copy_args},
        internal::{Caller, send_to_all_groups, send_urgent},
    },
    stats::{
        leaders::{LeaderBaselines, LeaderCounters},
        memory::process_memory,
    },
    worker::{Call, Shared, Worker},
};

/// INFO's sections in output order, each with whether it is a default section.
const SECTIONS: [(&str, bool); 14] = [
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
    ("search", false),
];

/// The timeout for collecting statistics from the groups; after it, INFO leaves those fields out.
const GROUP_STATS_TIMEOUT: Duration = Duration::from_secs(3);

const GROUPS_NOT_RESET: &str = "ERR expired_keys, keyspace_hits and keyspace_misses are not reset, all else is: a group \
                                does not answer, try again";

/// The client context needed to execute INFO, MEMORY STATS and CONFIG RESETSTAT.
pub struct InfoContext {
    worker: Rc<Worker>,
    client: Arc<ClientInfo>,
    caller: Caller,
    /// The way to the state of an import, if this proxy shows one.
    import: Option<Groups>,
}

impl InfoContext {
    pub fn of(ctx: &ClientContext) -> Self {
        Self {
            worker: ctx.worker.clone(),
            client: ctx.conn.info.clone(),
            caller: ctx.caller(),
            import: shown_to(ctx),
        }
    }

    /// Executes INFO for the sections named in `args`.
    pub async fn info(&self, args: &[&[u8]]) -> Reply {
        let wanted = wanted(args);
        let group_stats = self.group_stats(&wanted).await;
        let import = match &self.import {
            Some(groups) if wanted.contains("replication") => Some(Known::now(groups).await),
            _ => None,
        };
        verbatim(self.text(&wanted, group_stats.as_ref(), import.as_ref()))
    }

    /// Executes CONFIG RESETSTAT: resets the proxy's counters and records the groups' counters as the new
    /// baseline.
    pub async fn reset_stat(&self) -> Reply {
        let Worker { shared, backend, .. } = &*self.worker;
        shared.stats.reset();
        let answers = self.fetch_group_stats().await.unwrap_or_default();
        if answers.len() < backend.groups().len() {
            return Reply::error(GROUPS_NOT_RESET);
        }
        for (group, answer) in answers {
            if let Some(counted) = leader_counters(&answer) {
                shared.stats.leader_baselines.lock().remember(group, counted);
            }
        }
        Reply::OK
    }

    /// Executes MEMORY STATS.
    pub async fn memory_stats(&self) -> Reply {
        let group_stats = self.group_stats(&BTreeSet::from(["keyspace"])).await;
        let clients = self.worker.shared.clients.all();
        ::commands::memory::stats(&Process {
            memory: process_memory(self.worker.shared.stats.startup_bytes),
            clients_bytes: clients.iter().map(|client| client.memory_bytes() as u64).sum(),
            keys: group_stats
                .map(|stats| self.databases(&stats).map(|(db, count)| (db, count.keys)).collect()),
        })
    }

    fn text(
        &self,
        wanted: &BTreeSet<&str>,
        group_stats: Option<&GroupStats>,
        import: Option<&Known>,
    ) -> String {
        let sections = SECTIONS.iter().filter(|(section, _)| wanted.contains(section));
        sections
            .map(|(section, _)| self.render(section, group_stats, import))
            .collect::<Vec<_>>()
            .join("\r\n")
    }

    /// Collects statistics from all groups. Returns `None` if no requested section needs them, or a group
    /// does not reply.
    async fn group_stats(&self, wanted: &BTreeSet<&str>) -> Option<GroupStats> {
        if !needs_groups(wanted) {
            return None;
        }
        let libraries = async { if wanted.contains("memory") { self.libraries().await } else { None } };
        let (answers, libraries) = join(self.fetch_group_stats(), libraries).await;
        let stats = combine(answers?, &mut self.worker.shared.stats.leader_baselines.lock())?;
        self.worker.shared.stats.used_bytes.store(stats.used_bytes, Relaxed);
        let [libraries, functions] = libraries.unwrap_or_default();
        Some(GroupStats { libraries, functions, ..stats })
    }

    /// Returns the number of function libraries and of their functions. Any group can answer, because each
    /// has them all.
    async fn libraries(&self) -> Option<[u64; 2]> {
        let answers = send_urgent(&*self.worker.backend, Id::LibraryStats, &[], Protocol::Resp2).await;
        let answer = answers.into_iter().find_map(Result::ok)?;
        let (stats, _) = resp::parse(&answer, Protocol::Resp2).ok()??;
        Some([named(&stats, "libraries_count")?, named(&stats, "functions_count")?])
    }

    async fn fetch_group_stats(&self) -> Option<Vec<(GroupId, Reply)>> {
        let caller = Caller { protocol: Protocol::Resp2, db: 0, ..self.caller };
        let sent = send_to_all_groups(self.worker.backend.clone(), caller, Id::Figures, Vec::new());
        timeout(GROUP_STATS_TIMEOUT, sent).await.ok()?.ok()
    }

    /// Returns the non-empty databases with their key counts. The announced keyspace has only database 0.
    fn databases<'a>(&self, stats: &'a GroupStats) -> impl Iterator<Item = (usize, &'a KeyCount)> {
        let shown = if self.caller.keyspace == Keyspace::Announced { 1 } else { usize::MAX };
        stats.databases.iter().take(shown).enumerate().filter(|(_, count)| count.keys > 0)
    }

    fn keyspace(&self, group_stats: Option<&GroupStats>) -> Fields {
        let used = group_stats.into_iter().flat_map(|stats| self.databases(stats));
        used.map(|(db, count)| {
            let (KeyCount { keys, expires, subexpiry, .. }, ttl_ms) = (count, count.mean_ttl_ms());
            (
                format!("db{db}"),
                format!("keys={keys},expires={expires},avg_ttl={ttl_ms},subexpiry={subexpiry}"),
            )
        })
        .collect()
    }

    fn render(&self, section: &str, group_stats: Option<&GroupStats>, import: Option<&Known>) -> String {
        let shared = &self.worker.shared;
        let mut out = String::new();
        let title = section[..1].to_ascii_uppercase() + &section[1..];
        line(&mut out, format_args!("# {}", if section == "cpu" { "CPU" } else { &title }));
        let fields = match section {
            "server" => process::server(self),
            "clients" => traffic::clients(shared),
            "memory" => process::memory(&self.worker, group_stats),
            "persistence" => persistence::persistence(&self.worker),
            "stats" => traffic::stats(shared, group_stats),
            "replication" => self.replication(import),
            "cpu" => process::cpu(),
            "commandstats" => commands::calls(shared),
            "errorstats" => commands::errors(shared),
            "latencystats" => commands::latencies(shared),
            "cluster" => fields([(
                "cluster_enabled",
                u8::from(self.client.listener == ListenerKind::Cluster).to_string(),
            )]),
            "modules" => fields(MODULES.map(|name| {
                (
                    "module",
                    format!("name={name},ver={MODULE_VERSION},api=1,filters=0,usedby=[],using=[],options=[]"),
                )
            })),
            "keyspace" if group_stats.is_none() => fields([("miraft_keyspace", "unknown".to_owned())]),
            "keyspace" => self.keyspace(group_stats),
            "search" => fields([("search_global_total_user", shared.cursors.count().to_string())]),
            _ => Vec::new(),
        };
        for (name, value) in fields {
            line(&mut out, format_args!("{name}:{value}"));
        }
        out
    }

    /// Returns the fields of INFO replication. The backlog is empty, because announced replicas never lag.
    fn replication(&self, import: Option<&Known>) -> Fields {
        let worker = &self.worker;
        let listener = self.client.listener;
        let role =
            import.map_or_else(|| worker.cluster.role(listener), |it| it.role_or_replica(worker, listener));
        let mut shown = role.fields();
        shown.extend(
            import
                .and_then(Known::unfinished)
                .as_ref()
                .and_then(Status::problem)
                .map(|problem| ("miraft_import_problem".to_owned(), problem.to_owned())),
        );
        // These are not in `connected_slaves`, because clients WAIT for that many replicas.
        for (at, (address, offset)) in self.worker.shared.replicas.lock().values().enumerate() {
            shown.push((
                format!("miraft_replica{at}"),
                format!("addr={address},offset={}", offset.unwrap_or(0)),
            ));
        }
        shown.push(("repl_backlog_size".to_owned(), setting(&self.worker.shared, "repl-backlog-size")));
        shown.extend(zeros(&["repl_backlog_first_byte_offset", "repl_backlog_histlen"]));
        shown
    }
}

pub fn run(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let info = InfoContext::of(ctx);
    let wanted = wanted(args);
    if ctx.conn.info.listener == ListenerKind::Sentinel {
        let own = ["server", "cpu"].into_iter().filter(|section| wanted.contains(section));
        let mut sections: Vec<String> = own.map(|section| info.render(section, None, None)).collect();
        // The section `sentinel` is a default section, as `server` is.
        if args.iter().any(|arg| is(arg, "sentinel"))
            || wanted.contains("server") && wanted.contains("keyspace")
        {
            sections.push(sentinel::info(ctx));
        }
        return ctx.reply(&verbatim(sections.join("\r\n")));
    }
    if !needs_groups(&wanted) && (info.import.is_none() || !wanted.contains("replication")) {
        return ctx.reply(&verbatim(info.text(&wanted, None, None)));
    }
    let args = copy_args(args);
    ctx.reply_async(call, async move { info.info(&borrow_args(&args)).await });
}

pub fn reset_stat(ctx: &mut ClientContext, _: &[&[u8]], call: Call) {
    let info = InfoContext::of(ctx);
    ctx.reply_async(call, async move { info.reset_stat().await });
}

pub fn memory_stats(ctx: &mut ClientContext, _: &[&[u8]], call: Call) {
    let info = InfoContext::of(ctx);
    ctx.reply_async(call, async move { info.memory_stats().await });
}

/// Statistics that the groups report, combined over all groups.
#[derive(Debug, Default, PartialEq, Eq)]
struct GroupStats {
    scripts: u64,
    libraries: u64,
    /// The number of functions in all libraries.
    functions: u64,
    used_bytes: u64,
    expired_keys: u64,
    evicted_keys: u64,
    expired_fields: u64,
    hits: u64,
    misses: u64,
    databases: Vec<KeyCount>,
    /// The used, free and total bytes of the leader's disk that has the least room.
    disk: Option<[u64; 3]>,
    /// The numbers of batches that wait at the leaders, by the event for which they wait.
    waits: BTreeMap<String, u64>,
}

/// The number of keys in a database, and how many of them have a TTL.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct KeyCount {
    keys: u64,
    expires: u64,
    /// The estimated number of hashes with expiring fields.
    subexpiry: u64,
    /// The sum of the remaining TTLs of all expiring keys, in milliseconds.
    ttl_ms: u128,
}

impl KeyCount {
    fn mean_ttl_ms(&self) -> u128 {
        self.ttl_ms / u128::from(self.expires).max(1)
    }
}

fn needs_groups(wanted: &BTreeSet<&str>) -> bool {
    ["memory", "stats", "keyspace"].iter().any(|section| wanted.contains(section))
}

/// Combines the groups' statistics. Key counts are summed; cached scripts are shared, so their maximum is
/// taken.
fn combine(answers: Vec<(GroupId, Reply)>, leader_baselines: &mut LeaderBaselines) -> Option<GroupStats> {
    let mut sum = GroupStats::default();
    for (group, answer) in answers {
        let number = |at| number(&answer, at);
        sum.scripts = sum.scripts.max(number(0)?);
        let [expired_keys, hits, misses, evicted_keys, expired_fields] =
            leader_baselines.since(group, leader_counters(&answer)?);
        sum.expired_keys += expired_keys;
        sum.evicted_keys += evicted_keys;
        sum.expired_fields += expired_fields;
        sum.hits += hits;
        sum.misses += misses;
        sum.disk = sum.disk.into_iter().chain(disk(&answer)).min_by_key(|&[_, free, _]| free);
        for (name, count) in waits(&answer) {
            *sum.waits.entry(name).or_default() += count;
        }
        sum.used_bytes += number(USED_BYTES_AT).unwrap_or(0);
        for (db, [keys_at, expires_at, ttl_at]) in (0..).map(positions_of).enumerate() {
            let (Some(keys), Some(expires)) = (number(keys_at), number(expires_at)) else { break };
            if db == sum.databases.len() {
                sum.databases.push(KeyCount::default());
            }
            let count = &mut sum.databases[db];
            count.keys += keys;
            count.expires += expires;
            count.subexpiry += about_fields(&answer, 1 + db);
            count.ttl_ms += u128::from(expires) * u128::from(number(ttl_at).unwrap_or(0));
        }
    }
    Some(sum)
}

/// The index of the used bytes in a group's statistics. The evicted keys follow them.
const USED_BYTES_AT: usize = 4 + 3 * DATABASES_DEFAULT as usize;

/// Returns the indexes of a database's keys, expiring keys and mean TTL in a group's statistics.
fn positions_of(db: usize) -> [usize; 3] {
    let first = usize::from(DATABASES_DEFAULT);
    match db.checked_sub(first) {
        None => [4 + 2 * db, 5 + 2 * db, 4 + 2 * first + db],
        Some(further) => [2, 3, 4].map(|at| USED_BYTES_AT + at + 3 * further),
    }
}

/// Returns the integer at index `at` of a group's array reply.
fn number(answer: &Reply, at: usize) -> Option<u64> {
    let Reply::Array(numbers) = answer else { return None };
    match numbers.get(at) {
        Some(Reply::Int(number)) => u64::try_from(*number).ok(),
        _ => None,
    }
}

/// Returns a number of the nested array that ends a group's statistics, or 0 if it is missing.
fn about_fields(answer: &Reply, at: usize) -> u64 {
    let Reply::Array(numbers) = answer else { return 0 };
    numbers.last().and_then(|nested| number(nested, at)).unwrap_or(0)
}

/// Returns the figures of a leader's disk, which come before the last nested array.
fn disk(answer: &Reply) -> Option<[u64; 3]> {
    let Reply::Array(numbers) = answer else { return None };
    let nested = numbers.iter().nth_back(1)?;
    Some([number(nested, 0)?, number(nested, 1)?, number(nested, 2)?])
}

/// Returns a leader's waiting batches by the event for which they wait, which come before its disk. An older leader names none.
fn waits(answer: &Reply) -> Vec<(String, u64)> {
    let Reply::Array(numbers) = answer else { return Vec::new() };
    let Some(Reply::Array(items)) = numbers.iter().nth_back(2) else { return Vec::new() };
    let wait = |pair: &[Reply; 2]| match pair {
        [Reply::Bulk(name), Reply::Int(count)] => {
            Some((name.escape_ascii().to_string(), u64::try_from(*count).ok()?))
        }
        _ => None,
    };
    items.as_chunks().0.iter().filter_map(wait).collect()
}

fn leader_counters(answer: &Reply) -> Option<LeaderCounters> {
    Some([
        number(answer, 1)?,
        number(answer, 2)?,
        number(answer, 3)?,
        number(answer, USED_BYTES_AT + 1).unwrap_or(0),
        about_fields(answer, 0),
    ])
}

/// Returns the integer that follows `name` in a list of names and values, searching nested lists too.
fn named(list: &Reply, name: &str) -> Option<u64> {
    let Reply::Array(items) = list else { return None };
    let position = items.iter().position(|item| matches!(item, Reply::Bulk(text) if text == name));
    match position {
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

/// Returns the value of a field that has several numbers, such as `disk=1,keys=2`.
fn numbers<N: Display, V: Display>(pairs: impl IntoIterator<Item = (N, V)>) -> String {
    Vec::from_iter(pairs.into_iter().map(|(name, value)| format!("{name}={value}"))).join(",")
}

fn zeros(names: &[&str]) -> Fields {
    names.iter().map(|&name| (name.to_owned(), "0".to_owned())).collect()
}

/// Returns the value of a setting as CONFIG GET shows it.
fn setting(shared: &Shared, name: &str) -> String {
    let found = shared.settings.get(|known| known == name).pop();
    found.map(|(_, value)| String::from_utf8_lossy(&value).into_owned()).unwrap_or_default()
}
