//! The three steps of a job's command: its admission by the evaluator, its run on a snapshot, and its commit (ADR 112).

mod admission;
mod commit;
mod run;
mod trial;

pub use self::{
    admission::{Admission, Admitted},
    run::{Ended, Finished},
};
