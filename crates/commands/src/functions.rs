//! Argument parsers and reply builders for the FUNCTION subcommands.

use bytes::{Bytes, BytesMut};
use datatypes::rdb;
use resp::Reply;

use crate::args::is;
use crate::error::FunctionError;
use crate::{Args, CommandError};

/// The options of FUNCTION LIST.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListOptions<'a> {
    /// The glob pattern that library names must match.
    pub pattern: Option<&'a [u8]>,
    pub with_code: bool,
}

/// Parses `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`.
pub fn parse_list<'a>(args: &Args<'a>) -> Result<ListOptions<'a>, CommandError> {
    let mut options = ListOptions { pattern: None, with_code: false };
    let mut rest = args.from(1).iter();
    while let Some(word) = rest.next() {
        if is(word, "WITHCODE") && !options.with_code {
            options.with_code = true;
        } else if is(word, "LIBRARYNAME") && options.pattern.is_none() {
            let pattern = rest.next().ok_or(CommandError::Function(FunctionError::NoLibraryName))?;
            options.pattern = Some(pattern);
        } else {
            return Err(CommandError::Function(FunctionError::UnknownArgument(word.to_vec())));
        }
    }
    Ok(options)
}

/// Parses `FUNCTION LOAD [REPLACE] code`; returns the code, and true if REPLACE was given.
pub fn parse_load<'a>(args: &Args<'a>) -> Result<(&'a [u8], bool), CommandError> {
    let (code, options) = args.from(1).split_last().ok_or(CommandError::Syntax)?;
    match options.iter().find(|option| !is(option, "REPLACE")) {
        Some(unknown) => Err(CommandError::Function(FunctionError::UnknownOption(unknown.to_vec()))),
        None => Ok((code, !options.is_empty())),
    }
}

/// The policy that decides what FUNCTION RESTORE does with existing libraries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    Append,
    Replace,
    Flush,
}

/// Parses `FUNCTION RESTORE payload [FLUSH | APPEND | REPLACE]` and checks the payload's checksum.
pub fn parse_restore<'a>(args: &Args<'a>) -> Result<(&'a [u8], Policy), CommandError> {
    let policy = match args.from(2) {
        [] => Policy::Append,
        [word] if is(word, "APPEND") => Policy::Append,
        [word] if is(word, "REPLACE") => Policy::Replace,
        [word] if is(word, "FLUSH") => Policy::Flush,
        [_] => return Err(CommandError::Function(FunctionError::WrongPolicy)),
        _ => return Err(too_many(args)),
    };
    let payload = args.at(1)?;
    rdb::unseal(payload)?;
    Ok((payload, policy))
}

/// Checks the arguments of `FUNCTION FLUSH [ASYNC | SYNC]`.
pub fn parse_flush(args: &Args<'_>) -> Result<(), CommandError> {
    match args.from(1) {
        [] => Ok(()),
        [mode] if is(mode, "SYNC") || is(mode, "ASYNC") => Ok(()),
        [_] => Err(CommandError::Function(FunctionError::WrongFlush)),
        _ => Err(too_many(args)),
    }
}

fn too_many(args: &Args<'_>) -> CommandError {
    CommandError::Subcommand { container: "function", name: args.from(0)[0].to_vec() }
}

/// Returns the payload of FUNCTION DUMP when no library is loaded.
pub fn empty_payload() -> Bytes {
    let mut payload = BytesMut::new();
    rdb::seal(&mut payload, rdb::VERSION);
    payload.freeze()
}

/// Builds the `running_script` part of FUNCTION STATS: the script's name, the command that called it, and its
/// run time.
pub fn running_script(name: &str, command: &[Bytes], ran_ms: u64) -> Reply {
    Reply::Map(vec![
        (Reply::bulk("name"), Reply::bulk(name)),
        (Reply::bulk("command"), Reply::Array(command.iter().cloned().map(Reply::Bulk).collect())),
        (Reply::bulk("duration_ms"), Reply::Int(ran_ms as i64)),
    ])
}

/// Builds the reply of FUNCTION STATS; `running` describes the running script, or is null.
pub fn stats(running: Reply, engines: Reply) -> Reply {
    Reply::Map(vec![(Reply::bulk("running_script"), running), (Reply::bulk("engines"), engines)])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused<T: std::fmt::Debug>(result: Result<T, CommandError>) -> String {
        String::from_utf8(result.unwrap_err().text().into_owned()).unwrap()
    }

    #[test]
    fn invalid_arguments_get_the_errors_of_redis() {
        let listed = |args: &[&[u8]]| refused(parse_list(&Args::new(args)));
        assert_eq!(listed(&[b"list", b"LIBRARYNAME"]), "ERR library name argument was not given");
        assert_eq!(listed(&[b"list", b"WITHCODE", b"withcode"]), "ERR Unknown argument withcode");
        let loaded = |args: &[&[u8]]| refused(parse_load(&Args::new(args)));
        assert_eq!(loaded(&[b"load", b"foo", b"bar", b"code"]), "ERR Unknown option given: foo");
        let flushed = |args: &[&[u8]]| refused(parse_flush(&Args::new(args)));
        assert_eq!(flushed(&[b"flush", b"x"]), "ERR FUNCTION FLUSH only supports SYNC|ASYNC option");
        let number = "ERR unknown subcommand or wrong number of arguments for 'flush'. Try FUNCTION HELP.";
        assert_eq!(flushed(&[b"flush", b"sync", b"x"]), number);
        let restored = |args: &[&[u8]]| refused(parse_restore(&Args::new(args)));
        let policy = "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.";
        assert_eq!(restored(&[b"restore", b"payload", b"x"]), policy);
        let checksum = "ERR DUMP payload version or checksum are wrong";
        assert_eq!(restored(&[b"restore", b"payload", b"flush"]), checksum);
    }

    #[test]
    fn options_are_taken_in_any_case() {
        let args: &[&[u8]] = &[b"list", b"libraryname", b"a*", b"withcode"];
        let expected = ListOptions { pattern: Some(b"a*"), with_code: true };
        assert_eq!(parse_list(&Args::new(args)).unwrap(), expected);
        assert_eq!(parse_load(&Args::new(&[b"load", b"Replace", b"c"])).unwrap(), (&b"c"[..], true));
        assert_eq!(parse_load(&Args::new(&[b"load", b"replace"])).unwrap(), (&b"replace"[..], false));
        let payload = empty_payload();
        let args: &[&[u8]] = &[b"restore", &payload, b"flush"];
        assert_eq!(parse_restore(&Args::new(args)).unwrap(), (&payload[..], Policy::Flush));
    }
}
