//! Reads of all keys, beside writes that keep rules which only a read of one instant can rely on (ADR 113).
//!
//! - Transfers keep the sum of the accounts at zero.
//! - A token is in exactly one of its two keys, once it exists.
//! - A follower gets only numbers that its leader has had, so it is never ahead.
//!
//! Several clients share these keys. No rule depends on whether a write takes effect.

use crate::{
    resp::{Value, encode},
    rng::Rng,
};

/// Hash tags that three groups divide among them.
const TAGS: [&str; 3] = ["{a}", "{b}", "{c}"];
const INDEXES: [&str; 2] = ["accounts", "ladder"];

/// The commands whose replies the client awaits.
#[derive(Debug, Clone, Copy, Default)]
enum Step {
    #[default]
    Create,
    Write,
    Lead,
    SumAccounts,
    SumLadder,
    ListTokens,
}

/// One client of the keys.
#[derive(Default)]
pub struct Client {
    step: Step,
    has_indexes: bool,
    /// The number that the leader has reached, until it is sent to the follower.
    lead: Option<i64>,
    /// True for each token that this client has seen.
    has_seen: [bool; TAGS.len()],
    pub checks: usize,
}

fn transaction(commands: [String; 2]) -> Vec<String> {
    [vec!["MULTI".to_owned()], commands.into(), vec!["EXEC".to_owned()]].concat()
}

impl Client {
    /// Returns the next commands, whose replies go to [`Self::check`].
    pub fn next(&mut self, rng: &mut Rng) -> Vec<Vec<u8>> {
        let pair = rng.below(TAGS.len());
        let [one, other] = [pair, (pair + 1) % TAGS.len()].map(|at| TAGS[at]);
        let [from, to] = if rng.one_in(2) { [one, other] } else { [other, one] };
        let sum = |index: &str| vec![format!("FT.AGGREGATE {index} * GROUPBY 0 REDUCE SUM 1 @n AS sum")];
        let lines;
        (self.step, lines) = match (self.lead.take(), rng.below(10)) {
            _ if !self.has_indexes => {
                let create = |index| format!("FT._CREATEIFNX {index} PREFIX 1 {index}: SCHEMA n NUMERIC");
                (Step::Create, INDEXES.map(create).into())
            }
            (Some(lead), _) => (Step::Write, vec![format!("HSET ladder:{{b}} n -{lead}")]),
            (_, 0 | 1) => (Step::Lead, vec!["HINCRBY ladder:{a} n 1".to_owned()]),
            (_, 2 | 3) => {
                let halves = [format!("HINCRBY accounts:{from} n -1"), format!("HINCRBY accounts:{to} n 1")];
                (Step::Write, transaction(halves))
            }
            (_, 4 | 5) => {
                let halves = [format!("DEL token:{pair}:{from}"), format!("SET token:{pair}:{to} here")];
                (Step::Write, transaction(halves))
            }
            (_, 6) => (Step::SumAccounts, sum("accounts")),
            (_, 7) => (Step::SumLadder, sum("ladder")),
            _ => (Step::ListTokens, vec!["KEYS token:*".to_owned()]),
        };
        lines.iter().map(|line| encode(line.split(' '))).collect()
    }

    /// Fails if the replies show a state that breaks a rule.
    pub fn check(&mut self, replies: &[Value]) -> Result<(), String> {
        let has_failed = replies.iter().any(|reply| reply.error().is_some());
        let Some(reply) = replies.last().filter(|_| !has_failed) else { return Ok(()) };
        let sum = || reply.items().get(1).map_or(0, |row| row.items()[1].text().parse::<i64>().unwrap());
        let holds = match self.step {
            Step::Create => {
                self.has_indexes = true;
                return Ok(());
            }
            Step::Lead => {
                self.lead = reply.int();
                return Ok(());
            }
            Step::Write => return Ok(()),
            Step::SumAccounts => sum() == 0,
            Step::SumLadder => sum() >= 0,
            Step::ListTokens => self.has_seen.iter_mut().enumerate().all(|(pair, has_seen)| {
                let prefix = format!("token:{pair}:");
                let count = reply.items().iter().filter(|key| key.text().starts_with(&prefix)).count();
                *has_seen |= count > 0;
                count == usize::from(*has_seen)
            }),
        };
        self.checks += 1;
        holds.ok_or_else(|| {
            format!("a read of all groups differs from its rule: {:?} gives {reply}", self.step)
        })
    }
}
