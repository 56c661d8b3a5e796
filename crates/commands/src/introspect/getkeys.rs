//! Builds the replies of COMMAND GETKEYS and COMMAND GETKEYSANDFLAGS from the key specs.

use resp::Reply;

use super::info::key_flags;
use crate::keyspec::{KeySpec, key_flag};
use crate::{Args, CommandError, flags::flag, lookup::named};

/// Executes `COMMAND GETKEYS command [arg …]`.
pub fn get_keys(args: &Args<'_>) -> Result<Reply, CommandError> {
    keys_of(args.from(1), |key, _| Reply::bulk(key))
}

/// Executes `COMMAND GETKEYSANDFLAGS command [arg …]`.
pub fn get_keys_and_flags(args: &Args<'_>) -> Result<Reply, CommandError> {
    keys_of(args.from(1), |key, spec| Reply::Array(vec![Reply::bulk(key), key_flags(spec)]))
}

fn keys_of(argv: &[&[u8]], show: impl Fn(&[u8], &KeySpec) -> Reply) -> Result<Reply, CommandError> {
    let spec = named(argv).ok_or(CommandError::GetKeysUnknown)?;
    let is_key = |keys: &&KeySpec| keys.flags & key_flag::NOT_KEY == 0;
    if !spec.keys.iter().any(|keys| is_key(&keys)) {
        return Err(CommandError::GetKeysNone);
    }
    if !spec.accepts(argv.len()) {
        return Err(CommandError::GetKeysArity);
    }
    let args = &argv[1..];
    let of_spec = |keys: &'static KeySpec| {
        // Redis extracts keys with the key spec that it reports to clients, unless that spec is incomplete.
        let locator = if keys.flags & key_flag::INCOMPLETE == 0 { keys.reported() } else { *keys };
        locator.indices(args).map(move |at| (at, keys))
    };
    // A command with an invalid `numkeys` argument has no keys.
    let is_valid = !spec.keys.iter().any(|keys| keys.has_invalid_count(args));
    let keys = spec.keys.iter().filter(|keys| is_valid && is_key(keys));
    let in_use = |keys: &KeySpec| KeySpec { flags: spec.key_flags(keys, args), ..*keys };
    let found: Vec<_> = keys.flat_map(of_spec).map(|(at, keys)| show(args[at], &in_use(keys))).collect();
    if found.is_empty() && !spec.flags.has(flag::NO_MANDATORY_KEYS) {
        return Err(CommandError::GetKeysInvalid);
    }
    Ok(Reply::Array(found))
}
