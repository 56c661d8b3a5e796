//! The queues around a group's evaluator: batches and requests in, replies out.

mod control;
mod inbox;
mod latency;
mod messages;
mod mode;
mod post;
mod replies;
mod stopwatch;

pub use control::{Control, HoldRequest, LoadAnswer, LoadRequest, LoadTarget, OpenLoans, Release, Request};
pub use inbox::{Inbox, Incoming, add_sink, refused};
pub use latency::Latency;
pub use messages::Messages;
pub use mode::Mode;
pub use post::{Destination, Mailbox, Post};
pub use replies::ReplyQueue;
pub use stopwatch::{Lap, LongCommand, Stopwatch};
