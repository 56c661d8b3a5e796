//! Parses the CLUSTER subcommands that change the topology. Invalid arguments get Redis's error texts.

use commands::{CommandError, Id};
use resp::{Reply, number::parse_i64};
use topology::{Change, Slot, SlotMark, SlotSet};

/// A parsed CLUSTER subcommand that changes the topology.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopologyRequest {
    Change(Change),
    /// A change that is allowed only while this node has no keys, and the error text to reply otherwise.
    IfEmpty(Change, &'static str),
    /// CLUSTER MEET: the address must be resolved to a node id before meta is asked.
    Meet {
        host: String,
        port: u16,
    },
    /// CLUSTER SAVECONFIG: needs no change, because meta has already persisted the topology.
    Nothing,
}

/// Parses the CLUSTER subcommand `id`; `args` begin with the subcommand's name.
pub fn parse(id: Id, args: &[&[u8]]) -> Result<TopologyRequest, Reply> {
    let change = match (id, &args[1..]) {
        (Id::ClusterAddslots, slots) => Change::AddSlots { slots: each(slots)? },
        (Id::ClusterDelslots, slots) => Change::DelSlots { slots: each(slots)? },
        (Id::ClusterAddslotsrange, bounds) => Change::AddSlots { slots: ranges(bounds, "addslotsrange")? },
        (Id::ClusterDelslotsrange, bounds) => Change::DelSlots { slots: ranges(bounds, "delslotsrange")? },
        (Id::ClusterFlushslots, []) => {
            return Ok(TopologyRequest::IfEmpty(
                Change::FlushSlots,
                "ERR DB must be empty to perform CLUSTER FLUSHSLOTS.",
            ));
        }
        (Id::ClusterMeet, [_, _, _, _, ..]) | (Id::ClusterReset | Id::ClusterFailover, [_, _, ..]) => {
            return Err(too_many_args(args[0]));
        }
        (Id::ClusterMeet, [host, port]) => return meet(host, port, None),
        (Id::ClusterMeet, [host, port, bus_port]) => return meet(host, port, Some(bus_port)),
        (Id::ClusterForget, [node]) => Change::Forget { node: text(node) },
        (Id::ClusterReplicate, [node]) => Change::Replicate { master: text(node) },
        (Id::ClusterReplicate, [no, one]) if is(no, "NO") && is(one, "ONE") => Change::StopReplicating,
        (Id::ClusterReplicate, _) => return Err(CommandError::WrongArity(id.spec().full_name).into()),
        // The timeout is for the replicas to confirm, which meta's reply implies.
        (Id::ClusterSetslot, [_, _, .., word, timeout]) if is(word, "TIMEOUT") => {
            commands::blocking::block_ms(timeout, 0)?;
            return parse(id, &args[..args.len() - 2]);
        }
        (Id::ClusterSetslot, [slot, rest @ ..]) => {
            Change::SetSlot { slot: self::slot(slot)?.number(), to: mark(rest)? }
        }
        (Id::ClusterReset, []) => return Ok(reset(false)),
        (Id::ClusterReset, [how]) if is(how, "SOFT") => return Ok(reset(false)),
        (Id::ClusterReset, [how]) if is(how, "HARD") => return Ok(reset(true)),
        (Id::ClusterFailover, []) => Change::Failover { force: false },
        (Id::ClusterFailover, [how]) if is(how, "FORCE") || is(how, "TAKEOVER") => {
            Change::Failover { force: true }
        }
        (Id::ClusterSetConfigEpoch, [epoch]) => Change::SetConfigEpoch { epoch: config_epoch(epoch)? },
        (Id::ClusterBumpepoch, []) => Change::BumpEpoch,
        (Id::ClusterSaveconfig, []) => return Ok(TopologyRequest::Nothing),
        _ => return Err(syntax_error()),
    };
    Ok(TopologyRequest::Change(change))
}

fn each(args: &[&[u8]]) -> Result<SlotSet, Reply> {
    let mut named = Vec::with_capacity(args.len());
    for arg in args {
        named.push(slot(arg)?);
    }
    once_each(named)
}

fn once_each(mut named: Vec<Slot>) -> Result<SlotSet, Reply> {
    named.sort_unstable();
    match named.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(error(format!("Slot {} specified multiple times", pair[0].number()))),
        None => Ok(SlotSet::from_slots(named)),
    }
}

fn ranges(bounds: &[&[u8]], name: &str) -> Result<SlotSet, Reply> {
    let (pairs, rest) = bounds.as_chunks::<2>();
    if !rest.is_empty() {
        return Err(error(format!("wrong number of arguments for 'cluster|{name}' command")));
    }
    let mut named = Vec::new();
    for [first, last] in pairs {
        let first = slot(first)?.number();
        let last = slot(last)?.number();
        if first > last {
            let text = format!("start slot number {first} is greater than end slot number {last}");
            return Err(error(text));
        }
        named.extend((first..=last).filter_map(Slot::new));
        if named.len() > usize::from(topology::SLOT_COUNT) {
            break; // More slots than exist: `once_each` reports the duplicate.
        }
    }
    once_each(named)
}

pub fn slot(arg: &[u8]) -> Result<Slot, Reply> {
    let number = parse_i64(arg).and_then(|n| u16::try_from(n).ok());
    number.and_then(Slot::new).ok_or_else(|| error("Invalid or out of range slot".to_owned()))
}

fn mark(args: &[&[u8]]) -> Result<SlotMark, Reply> {
    match args {
        [word, node] if is(word, "MIGRATING") => Ok(SlotMark::Migrating(text(node))),
        [word, node] if is(word, "IMPORTING") => Ok(SlotMark::Importing(text(node))),
        [word, node] if is(word, "NODE") => Ok(SlotMark::Owner(text(node))),
        [word] if is(word, "STABLE") => Ok(SlotMark::Stable),
        _ => {
            let text = "Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP";
            Err(error(text.to_owned()))
        }
    }
}

fn meet(host: &[u8], port: &[u8], bus_port: Option<&[u8]>) -> Result<TopologyRequest, Reply> {
    let number = |arg: &[u8], what: &str| {
        let number = parse_i64(arg);
        number.ok_or_else(|| error(format!("Invalid {what} port specified: {}", text(arg))))
    };
    let as_port = |number: i64| u16::try_from(number).ok().filter(|&port| port > 0);
    let number_of_port = as_port(number(port, "base")?);
    let has_bus = match bus_port {
        Some(bus_port) => as_port(number(bus_port, "bus")?).is_some(),
        None => true,
    };
    let plausible = |b: &u8| b.is_ascii_alphanumeric() || b".-_:%".contains(b);
    let is_host = !host.is_empty() && host.len() <= 255 && host.iter().all(plausible);
    match number_of_port.filter(|_| has_bus && is_host) {
        Some(port) => Ok(TopologyRequest::Meet { host: text(host), port }),
        None => Err(error(format!("Invalid node address specified: {}:{}", text(host), text(port)))),
    }
}

fn config_epoch(arg: &[u8]) -> Result<u64, Reply> {
    let epoch = parse_i64(arg)
        .ok_or_else(|| Reply::error("ERR value is not an integer or out of range".to_owned()))?;
    u64::try_from(epoch).map_err(|_| error(format!("Invalid config epoch specified: {epoch}")))
}

fn reset(hard: bool) -> TopologyRequest {
    let text = "ERR CLUSTER RESET can't be called with master nodes containing keys";
    TopologyRequest::IfEmpty(Change::Reset { hard }, text)
}

/// Converts an argument to a one-line string of at most 128 bytes, to quote in an error or compare with a
/// node id.
pub(super) fn text(arg: &[u8]) -> String {
    String::from_utf8_lossy(&arg[..arg.len().min(128)]).replace(['\r', '\n'], " ")
}

pub(super) fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

pub(super) fn error(text: String) -> Reply {
    Reply::error(format!("ERR {text}"))
}

/// Returns the error reply for a CLUSTER subcommand with too many arguments.
pub fn too_many_args(name: &[u8]) -> Reply {
    CommandError::Subcommand { container: "cluster", name: name.to_vec() }.into()
}

pub(super) fn syntax_error() -> Reply {
    error("syntax error".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<TopologyRequest, String> {
        let argv: Vec<&[u8]> = ["CLUSTER"].into_iter().chain(line.split(' ')).map(str::as_bytes).collect();
        parse(commands::resolve(&argv).unwrap().id, &argv[1..]).map_err(|reply| match reply {
            Reply::Error(text) => String::from_utf8(text.to_vec()).unwrap(),
            other => panic!("{other:?}"),
        })
    }

    #[test]
    fn slots_are_named_one_by_one_or_in_ranges() {
        let slots = |ranges: &[(u16, u16)]| {
            SlotSet::from_slots(ranges.iter().flat_map(|&(a, b)| a..=b).filter_map(Slot::new))
        };
        let add = |ranges| Ok(TopologyRequest::Change(Change::AddSlots { slots: slots(ranges) }));
        assert_eq!(parsed("ADDSLOTS 3 1 2 9"), add(&[(1, 3), (9, 9)]));
        assert_eq!(parsed("addslotsrange 0 5 7 7"), add(&[(0, 5), (7, 7)]));
    }

    #[test]
    fn invalid_arguments_get_the_errors_of_redis() {
        for (line, text) in [
            ("ADDSLOTS 16384", "ERR Invalid or out of range slot"),
            ("DELSLOTS -1", "ERR Invalid or out of range slot"),
            ("ADDSLOTS 5 6 5", "ERR Slot 5 specified multiple times"),
            ("ADDSLOTSRANGE 0 16383 4 5", "ERR Slot 4 specified multiple times"),
            ("ADDSLOTSRANGE 5 4", "ERR start slot number 5 is greater than end slot number 4"),
            ("ADDSLOTSRANGE 5 6 7", "ERR wrong number of arguments for 'cluster|addslotsrange' command"),
            ("MEET 1.2.3.4 x", "ERR Invalid base port specified: x"),
            ("MEET 1.2.3.4 7000 x", "ERR Invalid bus port specified: x"),
            ("MEET 1.2.3.4 70000", "ERR Invalid node address specified: 1.2.3.4:70000"),
            ("MEET 1.2.3.4 7000 0", "ERR Invalid node address specified: 1.2.3.4:7000"),
            (
                "MEET 1 2 3 4",
                "ERR unknown subcommand or wrong number of arguments for 'MEET'. Try CLUSTER HELP.",
            ),
            (
                "reset HARD x",
                "ERR unknown subcommand or wrong number of arguments for 'reset'. Try CLUSTER HELP.",
            ),
            (
                "FAILOVER FORCE x",
                "ERR unknown subcommand or wrong number of arguments for 'FAILOVER'. Try CLUSTER HELP.",
            ),
            ("MEET ?! 7000", "ERR Invalid node address specified: ?!:7000"),
            (
                "SETSLOT 5 NOWHERE",
                "ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP",
            ),
            ("SETSLOT x STABLE", "ERR Invalid or out of range slot"),
            ("SET-CONFIG-EPOCH -3", "ERR Invalid config epoch specified: -3"),
            ("RESET GENTLY", "ERR syntax error"),
            ("FAILOVER NOW", "ERR syntax error"),
        ] {
            assert_eq!(parsed(line), Err(text.to_owned()), "{line}");
        }
    }
}
