//! The connected clients as all workers see them: for CLIENT LIST, KILL, PAUSE and UNBLOCK, MONITOR, INFO,
//! and the delivery of push messages.

mod activity;
mod blocked_keys;
mod frame;
mod info;
mod login;
mod memory;
pub mod monitor;
pub mod pause;
mod refusals;
mod registry;
pub mod subscriber;
mod tracking_status;
mod usage;

pub use self::{
    activity::UnblockReason,
    frame::{Frame, HeldBytes},
    info::{ClientInfo, KeptReading, Keyspace, ListenerKind, MovingNotice},
    registry::Clients,
    subscriber::{OutputLimits, Pushed, Subscriber, SubscriptionCounts},
};

tokio::task_local! {
    /// The id of the client that the current task works for; unset in the proxy's own background tasks.
    pub static CLIENT: u64;
}
