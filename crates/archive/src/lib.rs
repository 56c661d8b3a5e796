//! The backup archive: its layout in a directory or an S3 bucket, its encryption, and which moments can be
//! restored from it (ADR 40).
//!
//! ```text
//! <cluster id>/
//!   moments/<id>_<previous id>        a [`MomentRecord`]; `none` if no tails lead to it
//!   copies/<id>                       a [`CopyRecord`]
//!   tail-data/<id>/<group>-<n>        the log entries since the previous moment
//!   copy-data/<id>/<group>-<n>        the key-value pairs of a group
//!   …-data/<id>/settings              the cluster's [`Settings`]
//!   losses/<id>_<keys>_<keys|flush>   a mark: many keys vanished after this moment
//!   probes/<id>/<node>                the proof that a node sees this archive; deleted at once
//!   shared                            a mark: two nodes have once seen this archive
//! ```
//!
//! Invariants:
//! - An object is created once and never changed. Its name contains a random part, so two writers cannot collide.
//! - A record is written after all the data that it lists, and deleted before that data.
//! - Data is compressed, and encrypted if there are recipients. Records are plain JSON without keys or values,
//!   so listing needs no key.
//!
//! The crate does not interpret the data. Every call that reaches the store blocks its thread.

mod bucket;
mod catalog;
mod cluster;
mod directory;
mod error;
mod id;
mod keys;
mod listing;
mod location;
mod loss;
mod record;
mod store;

pub use catalog::{Catalog, Expired, Route};
pub use cluster::{Archive, Area};
pub use error::Error;
pub use id::MomentId;
pub use keys::{Identities, Recipients, generate_key};
pub use listing::{CopyRow, Listing, Range};
pub use location::Location;
pub use loss::Loss;
pub use record::{CopyRecord, GroupPart, MomentRecord, Object, Place, Settings};
pub use store::Store;
