//! Generated protobuf messages and gRPC stubs, used only on the wire and never for storage, and the [cluster
//! id](OwnCluster) that every call carries.

mod figures;
mod import;
mod own_cluster;
pub mod pieces;
mod regions;
pub mod work;

pub use import::IMPORT_STALLED_AFTER_MS;
pub use own_cluster::{Caller, OwnCluster, cluster_named_by, is_of_another_cluster};
pub use regions::{ORIGIN_USER_PREFIX, Parting, STANDBY_USER_PREFIX, is_link_user, standby_user};

#[allow(clippy::all, rust_2018_idioms, missing_docs)]
pub mod v1 {
    tonic::include_proto!("miraft.v1");
}

#[allow(clippy::all, rust_2018_idioms, missing_docs)]
pub mod health {
    tonic::include_proto!("grpc.health.v1");
}

/// The encoded `FileDescriptorSet` of all services, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/miraft_descriptor.bin"));
