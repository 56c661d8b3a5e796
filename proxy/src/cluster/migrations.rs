//! Commands that move many slots at once: Valkey 9's CLUSTER MIGRATESLOTS, GETSLOTMIGRATIONS and
//! CANCELSLOTMIGRATIONS, and Redis 8.4's CLUSTER MIGRATION.
//!
//! A move only changes which proxy is announced as the slots' master and copies no key, so it is complete
//! when the command replies. The proxy remembers its most recent moves, because tools poll for their outcome.

use std::collections::VecDeque;

use commands::{CommandError, Id};
use daemon::env::Entropy;
use parking_lot::Mutex;
use resp::{Reply, number::parse_i64};
use tokio::time::Instant;
use topology::{Change, ClusterState, Proxy, Slot, SlotSet, view::View};

use super::{
    Cluster, LEASE_WAIT,
    changes::{error, is, slot, syntax_error, text},
};

/// The number of recent slot moves that the proxy remembers.
const MOVES_MAX: usize = 32;

/// A parsed slot migration command.
#[derive(Debug, PartialEq, Eq)]
pub enum MigrationCommand {
    /// MIGRATESLOTS: move slots from this node to other nodes.
    Export(Vec<Export>),
    /// MIGRATION IMPORT: move slots to this node.
    Import(Ranges),
    /// GETSLOTMIGRATIONS: list the recent moves in Valkey's format.
    Jobs,
    /// MIGRATION STATUS: list the recent moves in Redis's format, or only the move with the given id.
    Tasks(Option<String>),
    /// CANCELSLOTMIGRATIONS: cancels nothing, because no move is ever in progress.
    CancelJobs,
    CancelTasks,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Export {
    ranges: Ranges,
    node: String,
}

/// Non-overlapping slot ranges, in the order in which the client gave them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ranges(Vec<(u16, u16)>);

impl Ranges {
    fn slots(&self) -> SlotSet {
        SlotSet::from_slots(self.0.iter().flat_map(|&(first, last)| first..=last).filter_map(Slot::new))
    }

    fn text(&self) -> String {
        self.0.iter().map(|(first, last)| format!("{first}-{last}")).collect::<Vec<_>>().join(" ")
    }
}

/// Parses the slot migration subcommand `id`; `args` begin with the subcommand's name.
pub fn parse(id: Id, args: &[&[u8]]) -> Result<MigrationCommand, Reply> {
    match id {
        Id::ClusterMigrateslots => exports(&args[1..]),
        Id::ClusterGetslotmigrations => Ok(MigrationCommand::Jobs),
        Id::ClusterCancelslotmigrations => Ok(MigrationCommand::CancelJobs),
        _ => migration(&args[1..]),
    }
}

fn migration(args: &[&[u8]]) -> Result<MigrationCommand, Reply> {
    let arity = || Reply::from(CommandError::WrongArity("cluster|migration"));
    let unknown = || error("unknown argument".to_owned());
    match args {
        [action, bounds @ ..] if is(action, "IMPORT") => {
            let (pairs, rest) = bounds.as_chunks();
            if pairs.is_empty() || !rest.is_empty() {
                return Err(arity());
            }
            Ok(MigrationCommand::Import(ranges_of_redis(pairs)?))
        }
        [action, which, rest @ ..] if is(action, "STATUS") || is(action, "CANCEL") => {
            let id = match rest {
                [id] if is(which, "ID") => Some(text(id)),
                [] if is(which, "ALL") => None,
                _ if is(which, "ID") || is(which, "ALL") || rest.len() > 1 => return Err(arity()),
                _ => return Err(unknown()),
            };
            Ok(if is(action, "STATUS") { MigrationCommand::Tasks(id) } else { MigrationCommand::CancelTasks })
        }
        _ => Err(unknown()),
    }
}

fn ranges_of_redis(pairs: &[[&[u8]; 2]]) -> Result<Ranges, Reply> {
    let mut ranges = Vec::with_capacity(pairs.len());
    for [first, last] in pairs {
        ranges.push((slot(first)?.number(), slot(last)?.number()));
    }
    let mut named = SlotSet::default();
    for &(first, last) in &ranges {
        if first > last {
            return Err(error(format!("start slot number {first} is greater than end slot number {last}")));
        }
        let slots = Ranges(vec![(first, last)]).slots();
        if let Some(twice) = slots.iter().find(|&slot| named.contains(slot)) {
            return Err(error(format!("Slot {} specified multiple times", twice.number())));
        }
        named = named.union(&slots);
    }
    Ok(Ranges(ranges))
}

/// Parses the arguments of MIGRATESLOTS: one or more `SLOTSRANGE start end [start end …] NODE id`.
fn exports(mut args: &[&[u8]]) -> Result<MigrationCommand, Reply> {
    let mut exports: Vec<Export> = Vec::new();
    while let [word, rest @ ..] = args {
        if !is(word, "SLOTSRANGE") {
            return Err(syntax_error());
        }
        let (ranges, rest) = ranges_of_valkey(rest)?;
        let slots = ranges.slots();
        if exports.iter().any(|other| other.ranges.slots().intersects(&slots)) {
            return Err(error("Slot ranges in migrations overlap".to_owned()));
        }
        let [word, node, rest @ ..] = rest else { return Err(syntax_error()) };
        if !is(word, "NODE") {
            return Err(syntax_error());
        }
        if node.len() != 40 {
            return Err(error(format!("Invalid node name: {}", text(node))));
        }
        exports.push(Export { ranges, node: text(node) });
        args = rest;
    }
    Ok(MigrationCommand::Export(exports))
}

/// Parses slot ranges up to the first argument that is not a number. Returns them and the remaining
/// arguments.
fn ranges_of_valkey<'a, 'b>(mut args: &'b [&'a [u8]]) -> Result<(Ranges, &'b [&'a [u8]]), Reply> {
    let mut ranges: Vec<(u16, u16)> = Vec::new();
    while let [first, rest @ ..] = args
        && parse_i64(first).is_some()
    {
        let first = slot(first)?.number();
        let [last, rest @ ..] = rest else {
            return Err(error("No end slot for final slot range".to_owned()));
        };
        let last = slot(last)?.number();
        if first > last {
            let text = format!("Start slot number {first} is greater than end slot number {last}.");
            return Err(error(text));
        }
        if let Some((other, end)) = ranges.iter().find(|(other, end)| *other <= last && first <= *end) {
            let text = format!("Slot range {first}-{last} overlaps with previous range {other}-{end}.");
            return Err(error(text));
        }
        ranges.push((first, last));
        args = rest;
    }
    match ranges.is_empty() {
        true => Err(error("No slot ranges specified".to_owned())),
        false => Ok((Ranges(ranges), args)),
    }
}

impl MigrationCommand {
    pub fn is_change(&self) -> bool {
        matches!(self, Self::Export(_) | Self::Import(_))
    }
}

/// A move of slots from one announced node to another.
#[derive(Debug)]
struct Move {
    ranges: Ranges,
    source: String,
    target: String,
    /// True if the move was requested on the target node (an import) rather than on the source node.
    imports: bool,
}

impl Cluster {
    /// Executes a slot migration command; `history` is this proxy's history of moves.
    pub async fn migrate(&self, command: MigrationCommand, history: &Mutex<MigrationHistory>) -> Reply {
        let answer = match command {
            MigrationCommand::Jobs => Ok(history.lock().jobs()),
            MigrationCommand::Tasks(id) => Ok(history.lock().tasks(id.as_deref())),
            MigrationCommand::CancelJobs => Err(error("No migrations ongoing".to_owned())),
            MigrationCommand::CancelTasks => Ok(Reply::Int(0)),
            MigrationCommand::Export(exports) => {
                let moves = self.plan_with_lease(|view, me| moves_from(view, me, exports)).await;
                self.apply_moves(moves, history).await.map(|_| Reply::OK)
            }
            MigrationCommand::Import(ranges) => {
                let moves = self.plan_with_lease(|view, me| Ok(vec![move_to(view, me, ranges)?])).await;
                self.apply_moves(moves, history).await.map(Reply::bulk)
            }
        };
        answer.unwrap_or_else(|refusal| refusal)
    }

    /// Waits for a topology under a lease of meta, and calls `plan` with it and with this proxy's record.
    async fn plan_with_lease<T>(
        &self,
        plan: impl FnOnce(&View<'_>, &Proxy) -> Result<T, Reply>,
    ) -> Result<T, Reply> {
        let routes = self.topologies.fresh_until(Instant::now() + LEASE_WAIT).await?;
        let state: &ClusterState = &routes.state;
        let me = state.proxies.get(&self.myself.id).unwrap_or(&self.myself.proxy);
        plan(&self.myself.view(state), me)
    }

    /// Applies slot moves as one change and records them in the history. Returns the id of the first move.
    async fn apply_moves(
        &self,
        moves: Result<Vec<Move>, Reply>,
        history: &Mutex<MigrationHistory>,
    ) -> Result<String, Reply> {
        let moves = moves?;
        let started_ms = self.env.clock.now_ms();
        let change =
            |moved: &Move| Change::MoveSlots { slots: moved.ranges.slots(), node: moved.target.clone() };
        let replies = self.change(moves.iter().map(change).collect()).await?;
        let mut outcome = Ok(String::new());
        let ended_ms = self.env.clock.now_ms();
        // Iterate in reverse, so that the first move ends up at the front of the history.
        for (moved, reply) in moves.into_iter().zip(replies).rev() {
            if let Reply::Error(_) = reply {
                outcome = Err(reply);
                continue;
            }
            let id = random_id(&*self.env.entropy);
            outcome = outcome.map(|_| id.clone());
            history.lock().remember(CompletedMove { moved, id, started_ms, ended_ms });
        }
        outcome
    }
}

fn random_id(entropy: &dyn Entropy) -> String {
    let digits: String = (0..3).map(|_| format!("{:016x}", entropy.next_u64())).collect();
    digits[..40].to_owned()
}

/// Validates a MIGRATESLOTS request against the topology and returns the moves to make.
fn moves_from(view: &View<'_>, me: &Proxy, exports: Vec<Export>) -> Result<Vec<Move>, Reply> {
    let myself = view.myself();
    let refuse = |text: &str| Err(error(text.to_owned()));
    if !myself.is_master() {
        return refuse("Slot migration can only be used on primary nodes.");
    }
    if !me.importing.is_empty() {
        return refuse("Slots are being manually imported");
    }
    if !me.migrating.is_empty() {
        return refuse("Slots are being manually migrated");
    }
    let mut moves = Vec::with_capacity(exports.len());
    for Export { ranges, node } in exports {
        match owner(view, &ranges) {
            Err(NoOwner::Of(slot)) => return Err(error(format!("Slot {slot} has no node served."))),
            Err(NoOwner::Several) => return refuse("Requested slots span multiple shards"),
            Ok(owner) if owner != myself.id.as_str() => return refuse("Slots are not served by this node."),
            Ok(_) => {}
        }
        let target = view.node(node.as_bytes()).map_err(|_| error(format!("Unknown node name: {node}")))?;
        if target.myself {
            return refuse("Target node can not be this node.");
        }
        let source = myself.id.to_string();
        let target = target.id.to_string();
        moves.push(Move { ranges, source, target, imports: false });
    }
    Ok(moves)
}

/// Validates a MIGRATION IMPORT request against the topology and returns the move to make.
fn move_to(view: &View<'_>, me: &Proxy, ranges: Ranges) -> Result<Move, Reply> {
    let myself = view.myself();
    let refuse = |text: &str| Err(error(text.to_owned()));
    if !myself.is_master() {
        return refuse("slot migration not allowed on replica.");
    }
    if !(me.importing.is_empty() && me.migrating.is_empty()) {
        return refuse("all slot states must be STABLE to start a slot migration task.");
    }
    let target = myself.id.to_string();
    match owner(view, &ranges) {
        Err(NoOwner::Of(slot)) => Err(error(format!("slot has no owner: {slot}"))),
        Err(NoOwner::Several) => refuse("slots belong to different source nodes"),
        Ok(source) if source == target => refuse("this node is already the owner of the slot range"),
        Ok(source) => Ok(Move { ranges, source, target, imports: true }),
    }
}

/// The reason why a set of slots has no single master.
enum NoOwner {
    /// The given slot has no master.
    Of(u16),
    Several,
}

/// Returns the id of the one node that is the master of all slots in `ranges`.
fn owner(view: &View<'_>, ranges: &Ranges) -> Result<String, NoOwner> {
    let mut owner = None;
    for slot in ranges.slots().iter() {
        let found = view.nodes().iter().find(|node| node.slots.contains(slot));
        let master = found.ok_or(NoOwner::Of(slot.number()))?.id;
        if owner.is_some_and(|owner| owner != master) {
            return Err(NoOwner::Several);
        }
        owner = Some(master);
    }
    Ok(owner.map(ToString::to_string).unwrap_or_default())
}

/// The history of this proxy's most recent slot moves, newest first.
#[derive(Debug, Default)]
pub struct MigrationHistory(VecDeque<CompletedMove>);

#[derive(Debug)]
struct CompletedMove {
    moved: Move,
    /// The move's random id: 40 hex digits.
    id: String,
    started_ms: u64,
    ended_ms: u64,
}

impl MigrationHistory {
    fn remember(&mut self, completed: CompletedMove) {
        self.0.truncate(MOVES_MAX - 1);
        self.0.push_front(completed);
    }

    fn jobs(&self) -> Reply {
        Reply::Array(self.0.iter().map(CompletedMove::job).collect())
    }

    fn tasks(&self, id: Option<&str>) -> Reply {
        let selected = self.0.iter().filter(|completed| id.is_none_or(|id| completed.id == id));
        Reply::Array(selected.map(CompletedMove::task).collect())
    }
}

impl CompletedMove {
    /// Describes the move as an item of Valkey's GETSLOTMIGRATIONS reply, with times in seconds.
    fn job(&self) -> Reply {
        let Self { moved, id, started_ms, ended_ms } = self;
        let seconds = |ms: &u64| Reply::Int((ms / 1000).cast_signed());
        map(vec![
            ("name", Reply::bulk(id)),
            ("operation", Reply::bulk(if moved.imports { "IMPORT" } else { "EXPORT" })),
            ("slot_ranges", Reply::bulk(moved.ranges.text())),
            ("target_node", Reply::bulk(&moved.target)),
            ("source_node", Reply::bulk(&moved.source)),
            ("create_time", seconds(started_ms)),
            ("last_update_time", seconds(ended_ms)),
            ("last_ack_time", seconds(ended_ms)),
            ("state", Reply::bulk("success")),
            ("message", Reply::bulk("")),
            ("cow_size", Reply::Int(0)),
            ("remaining_repl_size", Reply::Int(0)),
        ])
    }

    /// Describes the move as an item of Redis's MIGRATION STATUS reply, with times in milliseconds.
    fn task(&self) -> Reply {
        let Self { moved, id, started_ms, ended_ms } = self;
        let time = |ms: &u64| Reply::Int(ms.cast_signed());
        map(vec![
            ("id", Reply::bulk(id)),
            ("slots", Reply::bulk(moved.ranges.text())),
            ("source", Reply::bulk(&moved.source)),
            ("dest", Reply::bulk(&moved.target)),
            ("operation", Reply::bulk(if moved.imports { "import" } else { "migrate" })),
            ("state", Reply::bulk("completed")),
            ("last_error", Reply::bulk("")),
            ("retries", Reply::Int(0)),
            ("create_time", time(started_ms)),
            ("start_time", time(started_ms)),
            ("end_time", time(ended_ms)),
            ("write_pause_ms", Reply::Int(0)),
        ])
    }
}

fn map(fields: Vec<(&str, Reply)>) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<MigrationCommand, String> {
        let argv: Vec<&[u8]> = ["CLUSTER"].into_iter().chain(line.split(' ')).map(str::as_bytes).collect();
        parse(commands::resolve(&argv).unwrap().id, &argv[1..]).map_err(|reply| match reply {
            Reply::Error(text) => String::from_utf8(text.to_vec()).unwrap(),
            other => panic!("{other:?}"),
        })
    }

    #[test]
    fn slots_are_named_as_valkey_and_redis_name_them() {
        let node = "a".repeat(40);
        let export = |ranges: &[(u16, u16)]| Export { ranges: Ranges(ranges.to_vec()), node: node.clone() };
        let line = format!("MIGRATESLOTS SLOTSRANGE 5 9 0 0 NODE {node} slotsrange 1 4 node {node}");
        assert_eq!(
            parsed(&line),
            Ok(MigrationCommand::Export(vec![export(&[(5, 9), (0, 0)]), export(&[(1, 4)])]))
        );
        assert_eq!(
            parsed("MIGRATION IMPORT 5 9 0 0"),
            Ok(MigrationCommand::Import(Ranges(vec![(5, 9), (0, 0)])))
        );
        assert_eq!(Ranges(vec![(5, 9), (0, 0)]).text(), "5-9 0-0");
        assert_eq!(parsed("MIGRATION STATUS ALL"), Ok(MigrationCommand::Tasks(None)));
        assert_eq!(parsed("migration status id abc"), Ok(MigrationCommand::Tasks(Some("abc".to_owned()))));
        assert_eq!(parsed("MIGRATION CANCEL ID abc"), Ok(MigrationCommand::CancelTasks));
    }

    #[test]
    fn invalid_arguments_get_the_errors_of_valkey_and_redis() {
        let node = "a".repeat(40);
        let arity = "ERR wrong number of arguments for 'cluster|migration' command";
        for (line, text) in [
            ("MIGRATESLOTS SLOTS 1 2", "ERR syntax error"),
            ("MIGRATESLOTS SLOTSRANGE NODE x", "ERR No slot ranges specified"),
            ("MIGRATESLOTS SLOTSRANGE 1 2 3", "ERR No end slot for final slot range"),
            ("MIGRATESLOTS SLOTSRANGE 1 2 NODE", "ERR syntax error"),
            ("MIGRATESLOTS SLOTSRANGE 1 2 NODE x", "ERR Invalid node name: x"),
            ("MIGRATESLOTS SLOTSRANGE 2 1", "ERR Start slot number 2 is greater than end slot number 1."),
            ("MIGRATESLOTS SLOTSRANGE 1 16384", "ERR Invalid or out of range slot"),
            ("MIGRATESLOTS SLOTSRANGE 1 5 4 9", "ERR Slot range 4-9 overlaps with previous range 1-5."),
            (
                &format!("MIGRATESLOTS SLOTSRANGE 1 5 NODE {node} SLOTSRANGE 5 5 NODE {node}"),
                "ERR Slot ranges in migrations overlap",
            ),
            ("MIGRATION IMPORT 1", arity),
            ("MIGRATION IMPORT 2 1", "ERR start slot number 2 is greater than end slot number 1"),
            ("MIGRATION IMPORT 1 5 4 9", "ERR Slot 4 specified multiple times"),
            ("MIGRATION IMPORT x 5", "ERR Invalid or out of range slot"),
            ("MIGRATION STATUS ID", arity),
            ("MIGRATION STATUS ALL x", arity),
            ("MIGRATION CANCEL x", "ERR unknown argument"),
            ("MIGRATION EXPORT 1 5", "ERR unknown argument"),
        ] {
            assert_eq!(parsed(line), Err(text.to_owned()), "{line}");
        }
    }

    #[test]
    fn the_last_moves_are_remembered() {
        let mut moves = MigrationHistory::default();
        for number in 0..=MOVES_MAX as u64 {
            let ranges = Ranges(vec![(1, 2), (5, 5)]);
            let (source, target) = ("s".to_owned(), "t".to_owned());
            let moved = Move { ranges, source, target, imports: true };
            moves.remember(CompletedMove { moved, id: number.to_string(), started_ms: 1500, ended_ms: 2500 });
        }
        let Reply::Array(jobs) = moves.jobs() else { panic!("an array") };
        assert_eq!(jobs.len(), MOVES_MAX);
        assert_eq!(moves.tasks(Some("0")), Reply::Array(Vec::new()));
        let Reply::Array(tasks) = moves.tasks(Some("7")) else { panic!("an array") };
        let [Reply::Map(fields)] = &tasks[..] else { panic!("one map") };
        assert!(fields.contains(&(Reply::bulk("slots"), Reply::bulk("1-2 5-5"))));
        assert!(fields.contains(&(Reply::bulk("end_time"), Reply::Int(2500))));
    }
}
