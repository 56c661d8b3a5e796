//! Delivers messages to the leader of a group, in order and across failures. The transport has two users:
//! [`crate::backend`] sends batches of commands, and [`crate::pubsub`] sends subscriptions and publications.
//!
//! ```text
//! user ─ push ─► Window ─ send ─► Requests ─► stream ─► the store that LeaderTracker names
//!                  ▲                             │
//!                  └─ reply, refusal, or loss ───┴─► LeaderTracker: Backoff, then another replica
//! ```
//!
//! Each user keeps one [`Window`] and one [`LeaderTracker`] per group. Both are pure: the time is a
//! parameter. The users differ in their delays, and in what their protocols do about a refusal. A store
//! that falls silent refuses nothing, so both also follow [`Contacts`], which names the leader that answers.

mod contact;
mod stream;
mod window;

pub use client::{LeaderTracker, hinted_leader, replica_after};
pub use daemon::backoff::{Backoff, DelayRange};

pub use self::{
    contact::{Contact, Contacts},
    stream::{Linger, Requests, SendSignal, StreamError, receive_all},
    window::{Pending, Window},
};
