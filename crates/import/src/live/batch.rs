//! Collects the commands of one step, and decides what is left out.

use bytes::Bytes;
use commands::{Id, Spec, keyspec::key_flag, wire};
use proto::v1::ImportPlan;

use crate::printable;

/// The bytes and the commands at which a step takes no more.
const BYTES_MAX: usize = 128 << 10;
const COMMANDS_MAX: usize = 1000;
/// The replies of TYPE for the values that Miraft stores, and for a key that has just gone.
pub(super) const TYPES: [&str; 11] = [
    "string",
    "list",
    "set",
    "zset",
    "hash",
    "stream",
    "array",
    "ReJSON-RL",
    "MBbloom--",
    "vectorset",
    "none",
];
/// The beginning of the names of the keys that a scan writes to the origin.
pub(super) const OWN_KEYS: &str = "__miraft__:import:";

pub(super) fn skips_name(plan: &ImportPlan, name: &str) -> bool {
    crate::skipping::names(&plan.skipped, name)
}

pub(super) fn skips_key(plan: &ImportPlan, key: &[u8]) -> bool {
    plan.skipped_keys.iter().any(|pattern| commands::glob::matches(pattern, key))
}

/// Returns true if keys are copied for which TYPE gives this reply.
pub(super) fn copies_type(plan: &ImportPlan, kind: &str) -> bool {
    TYPES.contains(&kind) && !(kind == "vectorset" && skips_name(plan, kind))
}

/// The effect that the skipped keys have on a writing command.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Skipping<'a> {
    /// The command changes only skipped keys.
    All,
    /// The command is executed, and these skipped keys are deleted after it.
    Keys(Vec<&'a [u8]>),
    /// The command changes a copied key by the value of a skipped one, which the cluster lacks.
    Depends { copied: &'a [u8], skipped: &'a [u8] },
}

pub(super) fn skipping<'a>(plan: &ImportPlan, spec: &Spec, args: &[&'a [u8]]) -> Skipping<'a> {
    if plan.skipped_keys.is_empty() {
        return Skipping::Keys(Vec::new());
    }
    let keys =
        spec.keys.iter().flat_map(|keys| keys.indices(args).map(|at| (args[at], spec.key_flags(keys, args))));
    let is_pattern = |pair: &&[&[u8]]| {
        spec.id == Id::Sort && (pair[0].eq_ignore_ascii_case(b"BY") || pair[0].eq_ignore_ascii_case(b"GET"))
    };
    let patterns = args.windows(2).filter(is_pattern).map(|pair| (pair[1], key_flag::RO | key_flag::ACCESS));
    let (skipped, copied): (Vec<_>, Vec<_>) = keys.chain(patterns).partition(|(key, _)| skips_key(plan, key));
    let changed = copied.iter().find(|(_, flags)| flags & key_flag::RO == 0);
    match (changed, skipped.iter().find(|(_, flags)| flags & key_flag::ACCESS != 0)) {
        (None, _) if !skipped.is_empty() => Skipping::All,
        (Some(&(copied, _)), Some(&(skipped, _))) => Skipping::Depends { copied, skipped },
        _ => Skipping::Keys(skipped.into_iter().map(|(key, _)| key).collect()),
    }
}

/// Returns the sentence about a key of a type that Miraft lacks.
pub(super) fn unsupported(kind: &str, key: &[u8]) -> String {
    format!(
        "Miraft cannot store the type {kind} of \"{}\": delete such keys, or leave them out with --skip {kind}",
        printable(key)
    )
}

/// A place between two transactions of the origin, at which a batch may be divided.
#[derive(Clone, Copy)]
pub(super) struct Boundary {
    /// The bytes and the commands of the batch before this place.
    bytes: usize,
    count: usize,
    /// The origin's offset and its selected database.
    pub offset: u64,
    pub db: u64,
}

/// Commands in the wire encoding, with the messages to publish after them.
#[derive(Default)]
pub(super) struct Batch {
    pub commands: Vec<u8>,
    count: usize,
    boundaries: Vec<Boundary>,
    pub messages: Vec<Vec<Bytes>>,
}

impl Batch {
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub fn is_full(&self) -> bool {
        self.commands.len() >= BYTES_MAX || self.count + self.messages.len() >= COMMANDS_MAX
    }

    pub fn push(&mut self, db: u8, spec: &Spec, args: &[&[u8]]) {
        wire::put_command(
            &mut self.commands,
            spec.id as u16,
            wire::FLAG_IMPORT | wire::any_slots(spec),
            db,
            args,
        );
        self.count += 1;
    }

    /// Records that the commands so far end at this offset. Returns true if there are new ones since the last call.
    pub fn end_at(&mut self, offset: u64, db: u64) -> bool {
        let has_grown = self.boundaries.last().map_or(0, |last| last.count) < self.count;
        self.boundaries.extend(has_grown.then_some(Boundary {
            bytes: self.commands.len(),
            count: self.count,
            offset,
            db,
        }));
        has_grown
    }

    /// Takes the first half of the transactions, unless there is only one. The messages stay with the second half.
    pub fn take_half(&mut self) -> Option<(Self, Boundary)> {
        let boundaries = Vec::from_iter(self.boundaries.drain(..self.boundaries.len() / 2));
        let middle = *boundaries.last()?;
        for boundary in &mut self.boundaries {
            boundary.bytes -= middle.bytes;
            boundary.count -= middle.count;
        }
        self.count -= middle.count;
        let commands = self.commands.drain(..middle.bytes).collect();
        Some((Self { commands, count: middle.count, boundaries, messages: Vec::new() }, middle))
    }

    pub fn append(&mut self, later: Self) {
        self.commands.extend_from_slice(&later.commands);
        self.count += later.count;
        self.messages.extend(later.messages);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_copied_key_is_made_from_a_skipped_one() {
        let plan = ImportPlan { skipped_keys: vec!["s*".into()], ..ImportPlan::default() };
        let depends = || Skipping::Depends { copied: b"c", skipped: b"s" };
        for (command, expected) in [
            ("FLUSHALL", Skipping::Keys(vec![])),
            ("INCR c", Skipping::Keys(vec![])),
            ("INCR s", Skipping::All),
            ("SUNIONSTORE s c", Skipping::All),
            ("MSET c 1 s 2", Skipping::Keys(vec![b"s"])),
            ("LMOVE c s LEFT LEFT", Skipping::Keys(vec![b"s"])),
            ("LMOVE s c LEFT LEFT", depends()),
            ("SUNIONSTORE c b s", depends()),
            ("RENAME s c", depends()),
            ("COPY s c", depends()),
            ("SORT b BY s* STORE c", Skipping::Depends { copied: b"c", skipped: b"s*" }),
        ] {
            let argv = Vec::from_iter(command.split(' ').map(str::as_bytes));
            assert_eq!(skipping(&plan, commands::resolve(&argv).unwrap(), &argv[1..]), expected, "{command}");
        }
    }
}
