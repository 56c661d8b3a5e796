//! The meta role of `miraft server`, whose membership needs no operator.
//!
//! ```text
//!             added by the leader, founds the cluster, or finds its directory
//!     spare ────────────────────────────────────────────────────────────────► meta node (seat)
//!      ▲                                                                           │
//!      └──────── the leader no longer lists it: its files are moved aside ◄────────┘
//! ```
//!
//! Invariants:
//! - a server gets a new id each time it is a spare, so no vote is cast twice;
//! - a meta directory is created only for a leader that has asked for the node, or for a new cluster;
//! - a log is moved aside only on the word of a leader.
//!
//! The leader's side is [`seats`](crate::seats).

mod referral;
mod spare;

use std::path::Path;

use daemon::{env::Env, process::block_on};
use tokio_util::sync::CancellationToken;

pub use crate::seat::{Contacts, Server, StoredCluster, spares};
use crate::{
    damage::Damaged,
    formation::Stale,
    history::HistoryId,
    identity::{self, Identity, LOG},
    member_status::Superseded,
    options::Options,
    seat::{Entry, Seat},
    server,
};

/// Runs the meta role of a server on the calling thread, until `stop` is cancelled. `options` must have the id 0.
/// Each phase has its own runtime, whose end closes all connections of that phase.
pub fn run(options: &Options, server: &Server, env: &Env, stop: &CancellationToken) -> anyhow::Result<()> {
    let mut damage = None;
    loop {
        let entry = match has_directory(options) && damage.is_none() {
            true => Ok(Some(Entry::Resume)),
            false => block_on(spare::run(options, server, env.clone(), damage.take(), stop))?,
        };
        let entry = match entry {
            Ok(Some(entry)) => entry,
            Ok(None) => return Ok(()),
            Err(error) if server.is_required => return Err(error),
            Err(error) => {
                tracing::warn!(
                    "this server cannot become a voter of meta until this is corrected: {error:#}"
                );
                return Ok(block_on(stop.cancelled())?);
            }
        };
        let seat = Seat { server: server.clone(), entry };
        match block_on(server::serve_seat(options.clone(), env.clone(), seat, stop.clone()))? {
            Err(error) if error.is::<Stale>() || error.is::<Superseded>() => {}
            Err(error) if error.is::<Damaged>() && !server.is_alone => {
                tracing::error!("{error:#}");
                damage = Some(error);
            }
            ended => return ended,
        }
    }
}

/// Returns true if the meta node with these options has run before.
pub fn has_directory(options: &Options) -> bool {
    [identity::FILE, LOG].iter().any(|name| options.data_dir.join(name).exists())
}

/// Returns the id of the cluster to which a meta node's directory belongs, if it says so.
pub fn cluster_of(data_dir: &Path) -> Option<String> {
    let identity = Identity::load(data_dir).ok()??;
    Some(HistoryId::parse(&identity.history_id)?.cluster_id().to_owned())
}
