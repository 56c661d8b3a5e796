//! Long commands on two sets, whose members a counter must equal at every instant (ADR 112).
//!
//! Several clients share the sets. Each of their writes keeps the rule whether it takes effect or not, but breaks it if it takes effect
//! in part or twice, or overwrites another.

use crate::{
    resp::{Value, encode},
    rng::Rng,
};

const POP: &str = "local popped = redis.call('SPOP', KEYS[1], ARGV[1]) redis.call('DECRBY', KEYS[2], #popped) return popped";
/// The number of long writes from which on the sets are emptied rather than filled.
const FILLS_MAX: usize = 4;

/// One client of the sets.
pub struct Client {
    /// The two sets, a key for a copy of one, and the counter.
    keys: [String; 4],
    /// The prefix of this client's members, and the number of those so far.
    name: String,
    added: usize,
    /// The members that one long command adds or removes.
    bulk: usize,
    /// The members of both sets at the last check.
    members: usize,
    pub checks: usize,
}

impl Client {
    /// Returns a client of the sets that are in one slot, or of those that are spread over the slots of three groups.
    pub fn new(is_spread: bool, name: &str, bulk: usize) -> Self {
        let tags = if is_spread { ["b", "c", "a", "c"] } else { ["heavy"; 4] };
        let keys =
            std::array::from_fn(|at| format!("{{{}}}{}", tags[at], ["one", "other", "spare", "count"][at]));
        Self { keys, name: name.to_owned(), added: 0, bulk, members: 0, checks: 0 }
    }

    /// Returns the next commands, whose replies go to [`Self::check`].
    pub fn next(&mut self, rng: &mut Rng) -> Vec<Vec<u8>> {
        let [one, other, spare, count] = self.keys.clone();
        let is_full = self.members >= FILLS_MAX * self.bulk;
        let lines = match rng.below(8) {
            0 | 1 if is_full => {
                return vec![encode(["EVAL", POP, "2", &one, &count, &self.bulk.to_string()])];
            }
            0 => self.add(&one, &count, self.bulk),
            1 | 2 => vec![
                format!("COPY {one} {spare}"),
                format!("SUNIONSTORE {one} {other}"),
                format!("SUNIONSTORE {other} {spare}"),
                format!("DEL {spare}"),
            ],
            3 => return vec![encode(["SUNION", &one, &other])],
            4 => vec![format!("SUNION {one} {other}"), format!("MGET {count}")],
            _ => self.add(&other, &count, 1),
        };
        let queued = lines.iter().map(|line| encode(line.split(' ')));
        [encode(["MULTI"])].into_iter().chain(queued).chain([encode(["EXEC"])]).collect()
    }

    fn add(&mut self, set: &str, count: &str, members: usize) -> Vec<String> {
        self.added += members;
        let new = Vec::from_iter((self.added - members..self.added).map(|at| format!("{}:{at}", self.name)));
        vec![format!("SADD {set} {}", new.join(" ")), format!("INCRBY {count} {members}")]
    }

    /// Fails if the replies show a state that breaks the rule.
    pub fn check(&mut self, replies: &[Value]) -> Result<(), String> {
        let Some([members, Value::Array(counter)]) = replies.last().map(Value::items) else { return Ok(()) };
        self.members = members.items().len();
        self.checks += 1;
        let counted = counter[0].bytes().map_or("0".to_owned(), |_| counter[0].text());
        match counted == self.members.to_string() {
            true => Ok(()),
            false => Err(format!(
                "the union of {} members differs from its counter {}, {counted}",
                self.members, self.keys[3]
            )),
        }
    }
}
