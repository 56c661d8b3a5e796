//! Rebuilds the groups of a backup in a scratch directory, for `miraft backup restore`, `verify` and `rdb` (ADR 40).
//!
//! A group's copy becomes a database as a snapshot does, and its tails are applied as a replica applies its log.
//! At the copy and at every later moment, the place in the log and the number of keys must be those of the record.
//! Everything here blocks its thread, and none of it runs in a storage node.

mod ahead;
mod displaced;
mod group;
mod plan;
mod rdb;
mod scratch;

use std::{io, path::PathBuf};

use archive::MomentId;

pub use self::{
    ahead::fetch_ahead,
    group::Rebuilt,
    plan::{Piece, Plan, Stage},
    rdb::write_rdb,
    scratch::Scratch,
};
pub use crate::transfer::pages::Page;

/// The reason why a group cannot be rebuilt.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A record or an object of a piece cannot be read.
    #[error("{1}")]
    Archive(Piece, archive::Error),
    #[error("the backup of group {group} at the moment {} is inconsistent ({what})", piece.moment())]
    Inconsistent { piece: Piece, group: u64, what: String },
    #[error("cannot use the scratch directory {} ({cause}); name one with enough room with --scratch", dir.display())]
    Scratch { dir: PathBuf, cause: io::Error },
    #[error("no copy leads to the moment {0}")]
    NoRoute(MomentId),
    #[error("{0}; {advice}", advice = .0.advice("use --rdb-version"))]
    Unfit(datatypes::rdb::export::Unfit),
    #[error("a key of the backup cannot be read ({0}); check it with `miraft backup verify --read`")]
    Encoding(datatypes::StoreError),
    #[error("interrupted")]
    Stopped,
}
