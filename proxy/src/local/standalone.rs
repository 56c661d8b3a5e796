//! Commands that administer a standalone Redis (REPLICAOF, MODULE, SHUTDOWN and others). Here they do
//! nothing or are refused.

use commands::{Id, Spec};
use resp::Reply;

use super::{Outcome, connection::REDIS_VERSION, integer, is, syntax_error};
use crate::clients::Keyspace;

pub fn run(args: &[&[u8]], spec: &Spec, keyspace: Keyspace) -> Outcome {
    match spec.id {
        Id::Bgrewriteaof => Ok(Reply::Simple("Background append only file rewriting started")),
        Id::Lolwut => lolwut(args),
        Id::Pfselftest => match commands::hyperloglog_self_test() {
            Ok(()) => Ok(Reply::OK),
            Err(fault) => Err(Reply::error(format!("TESTFAILED {fault}"))),
        },
        Id::ModuleList => Ok(Reply::Array(Vec::new())),
        // REPLICAOF NO ONE succeeds, because the plain listener is always a master.
        Id::Replicaof | Id::Slaveof
            if keyspace == Keyspace::Whole && is(args[0], "NO") && is(args[1], "ONE") =>
        {
            Ok(Reply::OK)
        }
        Id::Failover | Id::Replicaof | Id::Slaveof => {
            let name = spec.name().to_ascii_uppercase();
            Err(Reply::error(format!("ERR {name} not allowed in cluster mode.")))
        }
        Id::Shutdown => Err(shutdown(args)),
        Id::ModuleLoad | Id::ModuleLoadex | Id::ModuleUnload => {
            Err(Reply::error("ERR modules cannot be loaded here"))
        }
        _ => Err(syntax_error()),
    }
}

/// Executes LOLWUT. It draws nothing, but validates the numeric arguments of versions 5 and 6 as Redis does.
fn lolwut(args: &[&[u8]]) -> Outcome {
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
    Ok(Reply::Verbatim(*b"txt", format!("Redis ver. {REDIS_VERSION}\n").into()))
}

fn shutdown(args: &[&[u8]]) -> Reply {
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

#[cfg(test)]
mod tests {
    use commands::{CommandError, lookup};

    use super::*;

    fn reply_to(command: &str) -> Reply {
        reply_on(Keyspace::Whole, command)
    }

    fn reply_on(keyspace: Keyspace, command: &str) -> Reply {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        run(&words[1..], lookup(words[0]).unwrap(), keyspace).unwrap_or_else(|error| error)
    }

    #[test]
    fn hyperloglogs_pass_their_test() {
        assert_eq!(reply_to("PFSELFTEST"), Reply::OK);
    }

    #[test]
    fn a_rewrite_of_the_log_succeeds_at_once() {
        assert_eq!(reply_to("BGREWRITEAOF"), Reply::Simple("Background append only file rewriting started"));
    }

    #[test]
    fn replicaof_no_one_succeeds_on_the_plain_listener() {
        for command in ["REPLICAOF no one", "SLAVEOF NO ONE"] {
            assert_eq!(reply_to(command), Reply::OK, "{command}");
            assert!(matches!(reply_on(Keyspace::Announced, command), Reply::Error(_)), "{command}");
        }
        assert!(matches!(reply_to("REPLICAOF 127.0.0.1 6379"), Reply::Error(_)));
    }

    #[test]
    fn lolwut_reads_the_numbers_of_old_drawings() {
        let drawn = Reply::Verbatim(*b"txt", format!("Redis ver. {REDIS_VERSION}\n").into());
        for right in
            ["LOLWUT", "LOLWUT foo", "LOLWUT VERSION", "LOLWUT VERSION 7 foo", "LOLWUT VERSION 6 1 2 foo"]
        {
            assert_eq!(reply_to(right), drawn, "{right}");
        }
        for wrong in ["LOLWUT VERSION x", "LOLWUT VERSION 5 foo", "LOLWUT version 5 1 2 foo"] {
            assert_eq!(reply_to(wrong), CommandError::NotInteger.into(), "{wrong}");
        }
    }

    #[test]
    fn shutdown_is_refused_after_its_words_were_read() {
        for wrong in ["SHUTDOWN LATER", "SHUTDOWN SAVE NOSAVE", "SHUTDOWN ABORT NOW"] {
            assert_eq!(reply_to(wrong), syntax_error(), "{wrong}");
        }
        assert_eq!(reply_to("SHUTDOWN ABORT"), Reply::error("ERR No shutdown in progress."));
        assert_eq!(
            reply_to("SHUTDOWN NOSAVE NOW FORCE"),
            Reply::error("ERR SHUTDOWN is not available: whoever started this process stops it")
        );
    }
}
