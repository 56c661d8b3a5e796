//! Generates pipelines over counters of several groups, and turns their replies into outcomes for a history.

use topology::{SLOT_COUNT, slot_of};

use super::{Operation, Outcome};
use crate::{
    resp::{Value, encode},
    rng::Rng,
};

const INCREMENT_BOTH: &str = "return {redis.call('INCR', KEYS[1]), redis.call('INCR', KEYS[2])}";

struct Step {
    key: String,
    operation: Operation,
    /// The index of the reply with the step's result.
    reply: usize,
    /// The index of the result within the reply of a script or transaction.
    item: Option<usize>,
}

/// Commands that are sent at once, and the operations that they stand for.
#[derive(Default)]
pub struct Pipeline {
    commands: Vec<Vec<u8>>,
    steps: Vec<Step>,
}

impl Pipeline {
    /// Returns a pipeline that reads each key once.
    pub fn reading(keys: &[String]) -> Self {
        let mut pipeline = Self::default();
        for key in keys {
            pipeline.push(key, Operation::Get);
        }
        pipeline
    }

    /// Returns a pipeline of `length` commands, which alternate between the halves of the slots as far as `keys` allow.
    /// At most about one in five of those that write also has a script or a transaction.
    pub fn random(keys: &[String], length: u64, writes: bool, rng: &mut Rng) -> Self {
        let is_low = |key: &&String| slot_of(key.as_bytes()).number() < SLOT_COUNT / 2;
        let (low, high): (Vec<&String>, Vec<&String>) = keys.iter().partition(is_low);
        let halves = [&low, &high].into_iter().filter(|half| !half.is_empty());
        let mut pipeline = Self::default();
        for half in halves.cycle().skip(rng.below(2)).take(length as usize) {
            let key = half[rng.below(half.len())];
            if !writes || rng.one_in(4) {
                pipeline.push(key, Operation::Get);
            } else if rng.one_in(3 * length.max(8)) {
                pipeline.push_pair([key.as_str(), rng.pick(keys).as_str()], rng.one_in(2));
            } else {
                pipeline.push(key, Operation::Incr);
            }
        }
        pipeline
    }

    pub fn push(&mut self, key: &str, operation: Operation) {
        self.steps.push(Step { key: key.to_owned(), operation, reply: self.commands.len(), item: None });
        self.commands.push(encode(operation.command(key)));
    }

    /// Adds a script or a transaction that increments two counters.
    fn push_pair(&mut self, keys: [&str; 2], is_script: bool) {
        if is_script {
            self.commands.push(encode(["EVAL", INCREMENT_BOTH, "2", keys[0], keys[1]]));
        } else {
            let [one, other] = keys.map(|key| encode(["INCR", key]));
            self.commands.extend([encode(["MULTI"]), one, other, encode(["EXEC"])]);
        }
        let reply = self.commands.len() - 1;
        for (item, key) in keys.into_iter().enumerate() {
            self.steps.push(Step {
                key: key.to_owned(),
                operation: Operation::Incr,
                reply,
                item: Some(item),
            });
        }
    }

    pub fn commands(&self) -> &[Vec<u8>] {
        &self.commands
    }

    /// Returns each operation with its key and outcome. A missing reply leaves the outcome unknown, and so does a failed
    /// transaction, whose commands run one by one if MULTI was refused.
    pub fn outcomes(&self, replies: &[Value]) -> Vec<(&str, Operation, Outcome)> {
        Vec::from_iter(self.steps.iter().map(|step| {
            let reply = replies.get(step.reply);
            let result = step.item.map_or(reply, |item| reply?.items().get(item));
            let outcome = result.map_or(Outcome::Unknown, |result| Outcome::of(step.operation, result));
            (step.key.as_str(), step.operation, outcome)
        }))
    }
}
