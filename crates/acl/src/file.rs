//! Reads and writes ACL files, which have one line `user <name> <rule> …` for each user.

use std::collections::BTreeMap;

use crate::{Channels, DEFAULT, RuleError, User, error::shown, has_spaces, text};

/// Parses the `content` of the ACL file called `name`. If the file defines no default user, an unrestricted
/// one is added. The error text lists the problems of all lines, as in Redis.
pub fn parse(name: &str, content: &[u8], channels: Channels) -> Result<BTreeMap<Vec<u8>, User>, Vec<u8>> {
    let mut users = BTreeMap::new();
    let mut errors = Vec::new();
    for (at, line) in content.split(|&byte| byte == b'\n').enumerate() {
        let line = line.trim_ascii();
        if !line.is_empty() && !line.starts_with(b"#") {
            parse_line(&mut users, line, &format!("{name}:{}", at + 1), at + 1, channels, &mut errors);
        }
    }
    if errors.is_empty() {
        users.entry(DEFAULT.to_vec()).or_insert_with(User::unrestricted);
        return Ok(users);
    }
    errors.extend_from_slice(
        b"WARNING: ACL errors detected, no change to the previously active ACL rules was performed",
    );
    Err(errors)
}

fn parse_line(
    users: &mut BTreeMap<Vec<u8>, User>,
    line: &[u8],
    place: &str,
    number: usize,
    channels: Channels,
    errors: &mut Vec<u8>,
) {
    let words: Vec<&[u8]> = line.split(|&byte| byte == b' ').collect();
    let mut report = |text: &[u8]| errors.extend_from_slice(text);
    let [b"user", name, rules @ ..] = &words[..] else {
        return report(
            format!("{place} should start with user keyword followed by the username. ").as_bytes(),
        );
    };
    if has_spaces(name) {
        let head = format!("'{place}: username '");
        return report(&[head.as_bytes(), shown(name), b"' contains invalid characters. "].concat());
    }
    if users.contains_key(*name) {
        let tail = format!("' found on line {number}. ");
        return report(&[b"WARNING: Duplicate user '", shown(name), tail.as_bytes()].concat());
    }
    let mut user = User::new(channels);
    let Ok(rules) = text::merge_selectors(rules) else {
        return report(format!("{place}: Unmatched parenthesis in selector definition.").as_bytes());
    };
    let mut reported = false;
    for rule in rules {
        match user.apply(rule.trim_ascii(), channels) {
            Ok(()) => {}
            // Quote the rule only for an unknown command or category; other rules could contain a password.
            Err(RuleError::Unknown) => {
                let head = format!("{place}: Error in applying operation '");
                let tail = format!("': {}. ", RuleError::Unknown);
                report(&[head.as_bytes(), shown(&rule), tail.as_bytes()].concat());
            }
            Err(error) if !reported => {
                report(format!("{place}: {error}. ").as_bytes());
                reported = true;
            }
            Err(_) => {}
        }
    }
    users.insert(name.to_vec(), user);
}

/// Returns the content of an ACL file that loads as exactly `users`. Fails with the name of a user that no file can
/// express, as when a pattern in one of its selectors ends with a parenthesis.
pub fn saved<'a>(users: impl Iterator<Item = (&'a [u8], &'a User)>) -> Result<Vec<u8>, &'a [u8]> {
    let mut content = Vec::new();
    for (name, user) in users {
        let line = [b"user ", name, b" ", &user.saved(), b"\n"].concat();
        let loaded = parse("", &line, Channels::None).ok().and_then(|mut users| users.remove(name));
        if loaded.is_none_or(|loaded| loaded.stored() != user.stored()) {
            return Err(name);
        }
        content.extend(line);
    }
    Ok(content)
}

/// Returns the lines of ACL LIST for `users`.
pub fn render<'a>(users: impl Iterator<Item = (&'a [u8], &'a User)>) -> Vec<u8> {
    users.flat_map(|(name, user)| [b"user ", name, b" ", &user.listed(), b"\n"].concat()).collect()
}
