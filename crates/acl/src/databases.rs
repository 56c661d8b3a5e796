//! The databases that an ACL selector allows, with Valkey's rules `alldbs`, `resetdbs` and `db=`.

use std::collections::BTreeSet;

use commands::{Id, Spec, flags::category, keyspec::key_flag::NOT_KEY};
use resp::number::parse_i64;

use crate::{Denial, RuleError};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Databases {
    All,
    Only(BTreeSet<i64>),
}

impl Databases {
    /// Parses the numbers after `db=`.
    pub(crate) fn parse(list: &[u8]) -> Result<Self, RuleError> {
        let number = |text: &[u8]| {
            let digits = text.strip_prefix(b"-").unwrap_or(text);
            if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
                return Err(RuleError::Syntax);
            }
            let number = String::from_utf8_lossy(text).parse::<i32>().ok().filter(|number| *number >= 0);
            number.map(i64::from).ok_or(RuleError::Database)
        };
        list.split(|&byte| byte == b',').map(number).collect::<Result<_, _>>().map(Self::Only)
    }

    /// Returns the rule that recreates this value, or `None` for the default.
    pub(crate) fn word(&self) -> Option<Vec<u8>> {
        let Self::Only(numbers) = self else { return None };
        let numbers: Vec<String> = numbers.iter().map(i64::to_string).collect();
        Some(if numbers.is_empty() { "resetdbs".into() } else { format!("db={}", numbers.join(",")).into() })
    }

    /// Returns true if the database is allowed, or without one, if all are.
    pub(crate) fn includes(&self, db: Option<u8>) -> bool {
        let Self::Only(allowed) = self else { return true };
        db.is_some_and(|db| allowed.contains(&db.into()))
    }

    /// Checks the databases that a command uses while `db` is selected.
    pub(crate) fn check(&self, db: u8, spec: &Spec, args: &[&[u8]]) -> Result<(), Denial> {
        let Self::Only(allowed) = self else { return Ok(()) };
        let is_named = |at: &usize| match spec.id {
            Id::Select | Id::Swapdb => true,
            Id::Move => *at == 1,
            Id::Copy => *at > 2 && args[at - 1].eq_ignore_ascii_case(b"DB"),
            _ => false,
        };
        let is_denied = |at: &usize| parse_i64(args[*at]).is_some_and(|number| !allowed.contains(&number));
        if let Some(at) = (0..args.len()).filter(is_named).find(is_denied) {
            return Err(Denial::Database(Some(at)));
        }
        let is_allowed = match spec.id {
            Id::Select | Id::Swapdb => true,
            Id::Flushall | Id::ClusterFlushslot | Id::Sync | Id::Psync => false,
            _ => allowed.contains(&db.into()) || !uses_data(spec),
        };
        if is_allowed { Ok(()) } else { Err(Denial::Database(None)) }
    }
}

fn uses_data(spec: &Spec) -> bool {
    spec.categories().has(category::KEYSPACE | category::READ | category::WRITE)
        || spec.keys.iter().any(|keys| keys.flags & NOT_KEY == 0)
}
