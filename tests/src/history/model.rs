//! The sequential model for the linearizability checker: one key that holds an integer or is absent.

use std::collections::BTreeSet;

use porcupine_rs::Model;

use super::{Operation, Outcome};

/// An operation on the key together with its outcome.
#[derive(Debug, Clone)]
pub struct Step {
    pub operation: Operation,
    pub outcome: Outcome,
    /// The number of the step before this one in its pipeline.
    pub follows: Option<usize>,
    /// The step's own number, if another step follows it.
    pub number: Option<usize>,
}

#[derive(Debug, Clone)]
pub struct Key;

impl Model for Key {
    /// The value, and the numbers of the steps that have taken effect and whose successors have not.
    type State = (Option<i64>, BTreeSet<usize>);
    type Op = Step;
    type Metadata = ();

    fn init() -> Self::State {
        Default::default()
    }

    fn step((state, open): &Self::State, step: &Self::Op) -> (bool, Self::State) {
        let mut open = open.clone();
        let is_in_order = step.follows.is_none_or(|earlier| open.remove(&earlier));
        open.extend(step.number);
        let known = match step.outcome {
            Outcome::Done(answer) => Some(answer),
            Outcome::Refused | Outcome::Unknown => None,
        };
        let (is_right, value) = match step.operation {
            Operation::Set(value) => (true, Some(value)),
            Operation::Get => (known.is_none_or(|seen| seen == *state), *state),
            Operation::Incr => {
                let sum = Some(state.unwrap_or(0) + 1);
                (known.is_none_or(|told| told == sum), sum)
            }
        };
        (is_right && is_in_order, (value, open))
    }
}
