//! The queues between the streams of proxies and a group's evaluator: batches in, replies out.

mod inbox;
mod intake;
mod replies;

pub use inbox::{Inbox, Incoming, add_sink, refused};
pub use intake::{RestoreStep, RestoreSteps, StepAnswer};
pub use replies::ReplyQueue;
