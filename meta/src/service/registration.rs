//! The `Meta` gRPC service, through which storage nodes and proxies register and watch the cluster state.

use daemon::{security::Caller, tls::Role};
use proto::v1::{
    Heartbeat, RegisterProxyRequest, RegisterProxyResponse, RegisterStorageRequest, RegisterStorageResponse,
    StoreStanding, WatchEvent, meta_server::Meta,
};
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use topology::{Command, Feature, ProxyDetails, ProxyId, Refused, Start, StorageNode, StoreId};

use super::{Service, configuration::Edits, watch_session::WatchSession};
use crate::{proposal::ProposalResult, tracker::Peer};

/// The maximum length of a name, host or address in a request, in bytes.
const TEXT_BYTES_MAX: usize = 255;
const DETAILS_BYTES_MAX: usize = 4 << 10;
const EVENTS_QUEUED: usize = 8;

#[tonic::async_trait]
impl Meta for Service {
    async fn register_storage(
        &self,
        request: Request<RegisterStorageRequest>,
    ) -> Result<Response<RegisterStorageResponse>, Status> {
        let request = request.into_inner();
        self.leadership()?;
        let store = StoreId(request.store_id);
        check_text("name", &request.name)?;
        check_addr("rpc_addr", &request.rpc_addr)?;
        if store.0 == 0 {
            return Err(Status::invalid_argument("store_id: must not be 0"));
        }
        let cluster_id = self.check_cluster(&request.cluster_id)?;
        self.check_format("storage node", request.format)?;
        let name = request.name;
        let rpc_addr = request.rpc_addr;
        self.check_store_is_free(store, &name, &rpc_addr)?;
        let start =
            Start { number: request.start_number, id: request.start_id, previous: request.previous_start_id };
        let standing =
            self.register_store(Command::RegisterStore { store, name, rpc_addr }, store, start).await?;
        let replaced = self.core.states.borrow().state.stores.get(&store).and_then(|node| node.waits_for);
        if let Some(replaced) = replaced.filter(|_| !request.damage.is_empty()) {
            self.core.tracker.lock().log_damaged(replaced, request.damage);
        }
        let version = self.core.states.borrow().state.version.0;
        Ok(Response::new(RegisterStorageResponse { cluster_id, version, standing: standing.into() }))
    }

    async fn register_proxy(
        &self,
        request: Request<RegisterProxyRequest>,
    ) -> Result<Response<RegisterProxyResponse>, Status> {
        let request = request.into_inner();
        self.leadership()?;
        let invalid = |text: &str| Status::invalid_argument(text.to_owned());
        let proxy =
            ProxyId::parse(&request.proxy_id).ok_or_else(|| invalid("proxy_id: 40 lower-case hex digits"))?;
        check_text("announce_host", &request.announce_host)?;
        let announce_port =
            u16::try_from(request.announce_port).map_err(|_| invalid("announce_port: too large"))?;
        if !request.announce_hostname.is_empty() {
            check_text("announce_hostname", &request.announce_hostname)?;
        }
        let details = details_of(&request.details)?;
        let cluster_id = self.check_cluster(&request.cluster_id)?;
        self.check_format("proxy", request.format)?;
        if self.core.tracker.lock().is_taken(&proxy, request.incarnation, Instant::now()) {
            let text = "another proxy is connected that announces this address; announce_host and announce_port \
                        say what this one is to announce";
            return Err(Status::unavailable(text));
        }
        let published = self.core.states.borrow().clone();
        if published.state.is_too_old() {
            return Err(Status::unavailable(Refused::TooOld.to_string()));
        }
        let is_forgotten = published.state.forgotten.contains(&proxy);
        let known = published.state.proxies.get(&proxy);
        let Edits { commands, record, notices } = match details.as_ref().zip(request.configured.as_ref()) {
            Some((details, users)) => Edits::of(&published.state, &proxy, &details.settings, users)
                .ok_or_else(|| invalid("configured: the rules of a user are malformed"))?,
            None => Edits::default(),
        };
        let is_news = |details: &ProxyDetails| known.is_none_or(|known| known.details != *details);
        let details = details.filter(is_news);
        let describe = details.map(|details| Command::DescribeProxy {
            proxy: proxy.clone(),
            details,
            is_new: known.is_none(),
        });
        let register = Command::RegisterProxy {
            proxy,
            announce_host: request.announce_host,
            announce_port,
            announce_hostname: request.announce_hostname,
            incarnation: request.incarnation,
            apart: self.core.manual || is_forgotten,
        };
        let mut version = 0;
        // The record comes last, so that a registration that is cut short finds the same edits again.
        for command in commands.into_iter().chain([register]).chain(describe).chain(record) {
            let answer = self.proposed(command).await?;
            if !answer.error.is_empty() {
                return Err(Status::permission_denied(answer.error));
            }
            version = answer.version.0;
        }
        Ok(Response::new(RegisterProxyResponse { cluster_id, version, notices }))
    }

    type WatchStream = ReceiverStream<Result<WatchEvent, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<Heartbeat>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let caller = Caller::of(&request);
        let mut heartbeats = request.into_inner();
        let leadership = self.leadership()?;
        let first = heartbeats.message().await?.ok_or_else(|| Status::invalid_argument("no heartbeat"))?;
        let peer = Peer::of(&first).ok_or_else(|| Status::invalid_argument("the heartbeat names no node"))?;
        match peer {
            Peer::Store(_) => caller.require(&[Role::Storage], "send the heartbeats of a storage node")?,
            Peer::Proxy(..) => caller.require(&[Role::Proxy], "send the heartbeats of a proxy")?,
        }
        let (events, outbound) = mpsc::channel(EVENTS_QUEUED);
        let session = WatchSession::open(self.core.clone(), (peer, first.format), leadership, events)?;
        tokio::spawn(session.run(first, heartbeats));
        Ok(Response::new(ReceiverStream::new(outbound)))
    }
}

impl Service {
    async fn register_store(
        &self,
        register: Command,
        store: StoreId,
        start: Start,
    ) -> Result<StoreStanding, Status> {
        let published = self.core.states.borrow().clone();
        // The state records starts from format 2 on.
        let started =
            published.state.allows(Feature::StoreLifeCycle).then_some(Command::StoreStarted { store, start });
        // Check a known store's start first, so that an older copy cannot take over the newer directory's
        // name or address.
        let steps = match published.state.stores.contains_key(&store) {
            true => [started, Some(register)],
            false => [Some(register), started],
        };
        for command in steps.into_iter().flatten() {
            let answer = self.proposed(command).await?;
            if !answer.error.is_empty() {
                return self.standing_of_refused(store, answer.error);
            }
        }
        self.core.tracker.lock().registered(store, Instant::now());
        let published = self.core.states.borrow().clone();
        let waits = published.state.stores.get(&store).is_some_and(|node| node.waits_for.is_some());
        Ok(if waits { StoreStanding::StoreWaits } else { StoreStanding::StoreAccepted })
    }

    fn standing_of_refused(&self, store: StoreId, refused: String) -> Result<StoreStanding, Status> {
        let is = |reason: Refused| reason.to_string() == refused;
        if is(Refused::StoreOutdated(store)) {
            Ok(StoreStanding::StoreOutdated)
        } else if is(Refused::UnknownStore(store)) {
            // Another directory has just replaced this store; the node should retry.
            Err(Status::unavailable(refused))
        } else if is(Refused::StoreGone(store)) && !self.may_be_removed(store) {
            Ok(StoreStanding::StoreReplaced)
        } else {
            Err(Status::permission_denied(refused))
        }
    }

    /// Returns true if an operator may have removed this departed store. Before format 2 the state does not
    /// record that, so a store counts as replaced, not removed, only if another store has its name.
    fn may_be_removed(&self, store: StoreId) -> bool {
        let published = self.core.states.borrow().clone();
        let stores = &published.state.stores;
        let name = stores.get(&store).map(|node| &node.name);
        !published.state.allows(Feature::StoreLifeCycle)
            && !stores.values().any(|node| !node.gone && Some(&node.name) == name)
    }

    async fn proposed(&self, command: Command) -> Result<ProposalResult, Status> {
        let proposed = self.core.propose(&command.into(), self.core.apply_timeout).await;
        proposed.map_err(|error| self.propose_status(error))
    }

    /// Returns the id of this cluster. Refuses a node that claims to belong to another cluster.
    fn check_cluster(&self, claimed: &str) -> Result<String, Status> {
        let own = self.core.states.borrow().state.cluster_id.clone();
        if own.is_empty() {
            return Err(Status::unavailable("the cluster has no id yet"));
        }
        if !claimed.is_empty() && claimed != own {
            let text = format!("this is cluster {own}; the node belongs to {claimed}");
            return Err(Status::permission_denied(text));
        }
        Ok(own)
    }

    /// Refuses a process that cannot read the cluster's current data format.
    fn check_format(&self, process: &str, reads: u32) -> Result<(), Status> {
        let format = self.core.states.borrow().state.format;
        match reads >= format {
            // The process may still serve clients of the older cluster, so it is not told to end.
            true if reads < topology::OLDEST_FORMAT => Err(Status::unavailable(format!(
                "this {process} is too old for meta's leader: {}",
                topology::way_to_oldest_format()
            ))),
            true => Ok(()),
            false => Err(Status::permission_denied(format!(
                "this {process} reads format {reads} of the cluster's data, which is kept in format {format}: start \
                 it with {}",
                topology::version_for(format)
            ))),
        }
    }

    /// Refuses a registration while another running process has the same name, or the same store id at
    /// another address. The error is retryable, because meta may not have noticed yet that the other process
    /// is gone.
    fn check_store_is_free(&self, store: StoreId, name: &str, rpc_addr: &str) -> Result<(), Status> {
        let published = self.core.states.borrow().clone();
        let mut tracker = self.core.tracker.lock();
        let now = Instant::now();
        let is_elsewhere = published.state.stores.get(&store).is_some_and(|node| node.rpc_addr != rpc_addr);
        if is_elsewhere && tracker.is_connected(store, now) && tracker.note_clone(store, rpc_addr, now) {
            return Err(Status::permission_denied(Refused::StoreCloned.to_string()));
        }
        let is_taken = |(id, node): &(&StoreId, &StorageNode)| {
            let id = **id;
            if id == store {
                return node.rpc_addr != rpc_addr && tracker.is_connected(id, now);
            }
            // A store that waits to replace another is named `name#id`, and does not block the store that it
            // waits for.
            let has_name = match node.waits_for {
                None => node.name == name,
                Some(awaited) => awaited != store && node.name == format!("{name}#{id}"),
            };
            has_name && !node.gone && tracker.is_running(id, now)
        };
        match published.state.stores.iter().find(is_taken) {
            None => Ok(()),
            Some((id, StorageNode { name, rpc_addr, .. })) => Err(Status::unavailable(format!(
                "store {id} is connected under the name {name} from {rpc_addr}"
            ))),
        }
    }
}

/// Decodes the details of a proxy, if it has sent any.
fn details_of(json: &[u8]) -> Result<Option<ProxyDetails>, Status> {
    if json.len() > DETAILS_BYTES_MAX {
        return Err(Status::invalid_argument(format!("details: longer than {DETAILS_BYTES_MAX} bytes")));
    }
    let details = (!json.is_empty()).then(|| serde_json::from_slice(json)).transpose();
    details.map_err(|error| Status::invalid_argument(format!("details: {error}")))
}

fn check_text(field: &str, text: &str) -> Result<(), Status> {
    let fits = (1..=TEXT_BYTES_MAX).contains(&text.len());
    let plain = text.bytes().all(|b| b.is_ascii_graphic());
    match fits && plain {
        true => Ok(()),
        false => Err(Status::invalid_argument(format!(
            "{field}: 1 to {TEXT_BYTES_MAX} printable ASCII characters"
        ))),
    }
}

pub(super) fn check_addr(field: &str, addr: &str) -> Result<(), Status> {
    check_text(field, addr)?;
    let port = addr.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    port.map(|_| ()).ok_or_else(|| Status::invalid_argument(format!("{field}: must be host:port")))
}
