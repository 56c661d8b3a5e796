//! The listeners of a storage node: gRPC for peers and proxies, an in-memory endpoint for proxies in the same
//! process, and HTTP for operators.

use std::{io, sync::Arc};

use anyhow::anyhow;
use daemon::{
    console,
    env::{Env, Listener},
    grpc,
    http::{Part, Readiness, Site},
    local::LocalNode,
    meta_client::MetaClient,
    tls::Role,
};
use proto::v1::{
    backup_server::BackupServer, data_server::DataServer, erase_server::EraseServer,
    events_server::EventsServer, export_server::ExportServer, loans_server::LoansServer,
    moves_server::MovesServer, restore_server::RestoreServer,
};
use raft_rocks::PeerService;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::{Addresses, setup::NodeState};
use crate::{
    options::Options,
    services::{
        BackupService, DataService, EraseService, EventsService, ExportService, LoansService, LocalService,
        MovesService, RestoreService,
    },
};

/// The listeners of a running node.
pub struct Listeners {
    pub addresses: Addresses,
    /// The host:port that other processes connect to.
    pub advertise: String,
    server: JoinHandle<()>,
    _local: LocalNode,
    _shown: Arc<Part>,
}

impl Listeners {
    /// Binds the listeners and serves requests until `end` is cancelled. Replicas may be added to `state`
    /// later.
    pub async fn start(
        options: &Options,
        env: &Env,
        state: &NodeState,
        meta: &MetaClient,
        readiness: &Readiness,
        end: &CancellationToken,
    ) -> anyhow::Result<Self> {
        let listener = env.net.bind(&options.listen).await;
        let listener = listener.map_err(|error| bind_error("listen", &options.listen, &error))?;
        let rpc = listener.local_addr()?;
        let advertise = daemon::env::advertised(&options.advertise, rpc)?;
        let metrics = super::metrics::registry(state, options.data_dir.clone(), env.quota.clone());
        let shown = env.show(Role::Storage, metrics, readiness);
        let http = match &options.http_listen {
            Some(addr) => {
                let site = Site::of(&shown).with_pages(console::pages(env, meta));
                let bound = env.serve(site, addr, end.clone()).await;
                Some(bound.map_err(|error| bind_error("http_listen", addr, &error))?)
            }
            None => None,
        };
        let cluster = state.registry.cluster().clone();
        let erase = EraseServer::new(EraseService {
            replicas: state.replicas.clone(),
            cluster: cluster.clone(),
            data_dir: options.data_dir.clone(),
            disk_space: state.disk_space.clone(),
            attempts: env.local.attempts.clone(),
            unused_meta_dirs: env.local.unused_meta_dirs.clone(),
            rewriting: Default::default(),
        });
        let local = LocalService {
            replicas: state.replicas.clone(),
            cluster,
            quota: env.quota.clone(),
            stopped: end.clone(),
        };
        let local = env.local.add(&advertise, Arc::new(local));
        let server = tokio::spawn(serve(
            env.clone(),
            listener,
            standard_services(readiness)?.add_service(erase),
            state.clone(),
            end.clone(),
        ));
        Ok(Self { addresses: Addresses { rpc, http }, advertise, server, _local: local, _shown: shown })
    }

    /// Waits until the gRPC server has shut down and its pending calls have finished.
    pub async fn ended(self) {
        let _ = self.server.await;
    }
}

/// Returns a server with the health check, and with the reflection by which tools find it.
fn standard_services(readiness: &Readiness) -> anyhow::Result<grpc::Router> {
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(proto::FILE_DESCRIPTOR_SET)
        .with_service_name(proto::health::health_server::SERVICE_NAME);
    Ok(grpc::server()
        .add_service(daemon::health::service(readiness.clone()))
        .add_service(reflection.build_v1()?))
}

async fn serve(
    env: Env,
    listener: Box<dyn Listener>,
    router: grpc::Router,
    state: NodeState,
    end: CancellationToken,
) {
    let NodeState { replicas, registry, events, backups, .. } = state;
    let cluster = registry.cluster().clone();
    let router = router
        .add_service(daemon::diagnostics::service(&env))
        .add_service(
            DataServer::new(DataService::new(replicas.clone(), cluster.clone(), env.quota.clone()))
                .max_decoding_message_size(grpc::MESSAGE_BYTES_MAX)
                .max_encoding_message_size(grpc::MESSAGE_BYTES_MAX),
        )
        .add_service(ExportServer::new(ExportService::new(
            replicas.clone(),
            cluster.clone(),
            backups.clone(),
        )))
        .add_service(BackupServer::new(BackupService { env: env.clone(), backups, cluster: cluster.clone() }))
        .add_service(
            RestoreServer::new(RestoreService { replicas: replicas.clone(), cluster: cluster.clone() })
                .max_decoding_message_size(grpc::MESSAGE_BYTES_MAX),
        )
        .add_service(
            MovesServer::new(MovesService { replicas: replicas.clone(), cluster: cluster.clone() })
                .max_decoding_message_size(grpc::MESSAGE_BYTES_MAX),
        )
        .add_service(
            LoansServer::new(LoansService { replicas: replicas.clone(), cluster: cluster.clone() })
                .max_decoding_message_size(grpc::MESSAGE_BYTES_MAX),
        )
        .add_service(
            EventsServer::new(EventsService::new(replicas, events, cluster))
                .max_decoding_message_size(grpc::MESSAGE_BYTES_MAX)
                .max_encoding_message_size(grpc::MESSAGE_BYTES_MAX),
        )
        .add_service(PeerService::server(registry));
    if let Err(error) = grpc::serve_in(env, listener, router, end.cancelled_owned()).await {
        tracing::error!(%error, "the gRPC listener failed");
    }
}

/// Turns a failure to bind an address into an error that names the option to change.
fn bind_error(option: &str, addr: &str, error: &io::Error) -> anyhow::Error {
    match error.kind() {
        io::ErrorKind::AddrInUse => anyhow!(
            "cannot listen on {addr}, which is in use by another process: stop that one, or choose another port with \
             `{option}`"
        ),
        _ => anyhow!("cannot listen on {addr} ({error}): correct the option `{option}`"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bind_error_names_the_option_to_change() {
        let taken = bind_error("http_listen", "h:1", &io::ErrorKind::AddrInUse.into()).to_string();
        assert!(
            taken.contains("h:1") && taken.ends_with("choose another port with `http_listen`"),
            "{taken}"
        );
        let foreign = bind_error("listen", "h:1", &io::ErrorKind::AddrNotAvailable.into()).to_string();
        assert!(foreign.contains("h:1") && foreign.ends_with("correct the option `listen`"), "{foreign}");
    }
}
