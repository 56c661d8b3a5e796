//! Commands that administer a standalone Redis (MODULE, SHUTDOWN and others). Here they do
//! nothing or are refused.

use resp::Reply;

use super::{Outcome, integer, is, syntax_error};
use crate::clients::Keyspace;

/// The names of the modules whose commands are built in, and the version whose replies these follow.
pub const MODULES: [&str; 4] = ["ReJSON", "bf", "search", "vectorset"];
pub const MODULE_VERSION: i64 = 80_800;

/// Executes MODULE LIST, in which tools look before they use JSON, Bloom filters, search or vector sets.
pub fn module_list() -> Reply {
    let module = |name: &str| {
        let fields = [
            ("name", Reply::bulk(name)),
            ("ver", Reply::Int(MODULE_VERSION)),
            ("path", Reply::bulk("")),
            ("args", Reply::Array(Vec::new())),
        ];
        Reply::Map(fields.map(|(field, value)| (Reply::bulk(field), value)).into())
    };
    Reply::Array(MODULES.map(module).into())
}

/// Executes BGREWRITEAOF, which does nothing because there is no append-only file.
pub fn rewrite_log() -> Reply {
    Reply::Simple("Background append only file rewriting started")
}

pub fn hyperloglog_self_test() -> Outcome {
    commands::hyperloglog_self_test().map_err(|fault| Reply::error(format!("TESTFAILED {fault}")))?;
    Ok(Reply::OK)
}

/// Executes REPLICAOF or SLAVEOF where it cannot begin or end an import. NO ONE succeeds if the cluster is one Redis.
pub fn replica_of(name: &str, args: &[&[u8]], keyspace: Keyspace) -> Outcome {
    let stays_master = keyspace == Keyspace::Whole && is(args[0], "NO") && is(args[1], "ONE");
    if stays_master { Ok(Reply::OK) } else { Err(not_allowed(name)) }
}

pub fn not_allowed(name: &str) -> Reply {
    Reply::error(format!("ERR {name} not allowed in cluster mode."))
}

/// Executes LOLWUT. It draws nothing, but validates the numeric arguments of versions 5 and 6 as Redis does.
pub fn lolwut(announced: &str, args: &[&[u8]]) -> Outcome {
    if let [word, version, numbers @ ..] = args
        && is(word, "VERSION")
    {
        let most = match integer(version)? {
            5 => 3,
            6 => 2,
            _ => 0,
        };
        numbers.iter().take(most).try_for_each(|number| integer(number).map(drop))?;
    }
    Ok(Reply::Verbatim(*b"txt", format!("Redis ver. {announced}\n").into()))
}

pub fn shutdown(args: &[&[u8]]) -> Reply {
    let has = |word| args.iter().any(|arg| is(arg, word));
    let is_known = |arg: &&[u8]| ["NOSAVE", "SAVE", "NOW", "FORCE", "ABORT"].iter().any(|word| is(arg, word));
    if !args.iter().all(is_known) || (has("SAVE") && has("NOSAVE")) || (has("ABORT") && args.len() > 1) {
        return syntax_error();
    }
    match has("ABORT") {
        true => Reply::error("ERR No shutdown in progress."),
        false => Reply::error("ERR SHUTDOWN is not available: whoever started this process stops it"),
    }
}
