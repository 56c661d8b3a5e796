//! The cluster's topology (slots, groups, storage nodes, proxies), the state that meta replicates, and the
//! function libraries that meta keeps beside it.

mod announced;
mod backup;
pub mod change;
pub mod command;
mod first_format;
mod formats;
pub mod id;
pub mod integrity;
mod invariant;
mod leaders;
mod libraries;
pub mod moves;
pub mod namespace;
pub mod notifications;
mod proxies;
pub mod reconcile;
mod settings;
pub mod slot;
mod spread;
pub mod state;
mod stores;
mod transition;
pub mod users;
pub mod view;

pub use announced::Announced;
pub use backup::{BackupEnd, BackupPolicy, BackupRequest, Backups, CopySummary};
pub use change::{Change, ReplyText, SlotMark};
pub use command::{Command, Fronting, Outcome, Refused};
pub use formats::{FORMAT, Feature, Format, OLDEST_FORMAT, version_for, way_to_oldest_format};
pub use id::{GroupId, MetaId, MoveId, ProxyId, ReplicaId, StoreId, Version};
pub use invariant::{InvariantViolation, check};
pub use leaders::{HandOver, LeaderPlaces};
pub use libraries::{
    LIBRARIES_BYTES_MAX, Libraries, LibraryChange, LibraryRecord, LibraryRefused, RestorePolicy,
};
pub use namespace::Namespaces;
pub use notifications::{Classes, UnknownClass};
pub use proxies::{Configuration, ProxyDetails, UserChecksums, host_of};
pub use settings::{AcrossGroups, DATABASES_DEFAULT, DATABASES_MAX, EvictionPolicy, Setting, Settings};
pub use slot::{SLOT_COUNT, Slot, SlotSet, slot_of};
pub use spread::Spread;
pub use state::{ClusterState, Group, Proxy, Replica, Start, StorageNode, StorePhase};
pub use stores::DISK_RESERVE_BYTES;
pub use users::{User, Users, UsersChange};
