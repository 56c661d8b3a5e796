//! The `Relay` gRPC service: passes a command to all proxies, and their answers back (ADR 96). It does not read either.
//!
//! Invariant: the caller gets an answer or a silence for each proxy of the cluster, except for those that have stopped.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ::admin::names;
use daemon::meta_client::relay::ANSWER_TIMEOUT;
use parking_lot::Mutex;
use proto::v1::{
    RelayAnswer, RelayOrder, RelayRequest,
    relay_answer::{Outcome, Silence},
    relay_server::Relay,
};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::core::Core;

/// The most messages that wait for one proxy or caller, and the most commands under way.
const QUEUED_MAX: usize = 256;
const ORDERS_MAX: usize = 256;
/// The time between two looks for proxies that have come or gone.
const TICK: Duration = Duration::from_millis(100);

type Sender<T> = mpsc::Sender<Result<T, Status>>;

#[derive(Clone)]
pub(crate) struct RelayService {
    core: Arc<Core>,
    /// The lock is held briefly and never across an await.
    links: Arc<Mutex<Links>>,
}

#[derive(Default)]
struct Links {
    last_id: u64,
    /// The streams of the proxies by ascending ids. A proxy has several if it knows this node under several addresses.
    attendees: BTreeMap<u64, (String, Sender<RelayOrder>)>,
    /// The receiver of the answers to each order.
    orders: BTreeMap<u64, mpsc::Sender<RelayAnswer>>,
}

impl Links {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

/// One command on its way.
struct Round {
    relay: RelayService,
    id: u64,
    request: RelayRequest,
    caller: Sender<RelayAnswer>,
    /// The stream through which each proxy has got the command.
    ordered: BTreeMap<String, u64>,
    /// The proxies about which the caller has been told.
    told: BTreeSet<String>,
}

impl RelayService {
    pub fn new(core: Arc<Core>) -> Self {
        Self { core, links: Arc::default() }
    }
}

impl Round {
    /// Sends the command to the proxies that lack it. Returns those that have had an endless one, and are gone.
    fn order(&mut self) -> Vec<String> {
        let links = self.relay.links.lock();
        let is_gone =
            |_: &String, link: &mut u64| self.request.is_endless && !links.attendees.contains_key(link);
        let mut gone = Vec::from_iter(self.ordered.extract_if(.., is_gone).map(|(proxy, _)| proxy));
        for (link, (proxy, orders)) in links.attendees.iter().rev() {
            let order = || Ok(RelayOrder { id: self.id, request: Some(self.request.clone()) });
            if !self.request.skipped.contains(proxy)
                && !self.ordered.contains_key(proxy)
                && orders.try_send(order()).is_ok()
            {
                self.ordered.insert(proxy.clone(), *link);
            }
        }
        gone.retain(|proxy| !self.ordered.contains_key(proxy));
        gone
    }

    /// Returns the proxies that have not answered, each with true if it still may.
    fn missing(&self) -> Vec<(String, bool)> {
        let published = self.relay.core.states.borrow().clone();
        let running = published.state.proxies.iter().filter(|(_, proxy)| !proxy.stopping);
        let mut all = BTreeMap::from_iter(running.map(|(id, proxy)| (id.to_string(), proxy.live)));
        all.extend(self.ordered.keys().map(|proxy| (proxy.clone(), true)));
        all.into_iter()
            .filter(|(id, _)| !self.told.contains(id) && !self.request.skipped.contains(id))
            .collect()
    }

    /// Passes an outcome to the caller. Returns `None` if that has gone.
    async fn tell(&mut self, proxy_id: String, outcome: Option<Outcome>) -> Option<()> {
        let published = self.relay.core.states.borrow().clone();
        let known = published.state.proxies.iter().find(|(id, _)| id.to_string() == proxy_id);
        let address = known.map_or_else(|| proxy_id.clone(), |(_, proxy)| names::address(proxy));
        self.told.insert(proxy_id.clone());
        self.caller.send(Ok(RelayAnswer { order: 0, proxy_id, address, outcome })).await.ok()
    }

    async fn run(mut self, mut answers: mpsc::Receiver<RelayAnswer>) -> Option<()> {
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        let mut is_complete = false;
        while !self.caller.is_closed() && (!is_complete || self.request.is_endless) {
            for proxy in self.order().into_iter().filter(|_| is_complete) {
                self.tell(proxy, Some(Outcome::Silence(Silence::Absent.into()))).await?;
            }
            let missing = if is_complete { Vec::new() } else { self.missing() };
            if !is_complete
                && (Instant::now() >= deadline || missing.iter().all(|(_, may_answer)| !may_answer))
            {
                for (proxy, _) in missing {
                    let silence =
                        if self.ordered.contains_key(&proxy) { Silence::Late } else { Silence::Absent };
                    self.tell(proxy, Some(Outcome::Silence(silence.into()))).await?;
                }
                self.tell(String::new(), Some(Outcome::IsComplete(true))).await?;
                is_complete = true;
            } else if let Ok(answer) = timeout(TICK, answers.recv()).await {
                let RelayAnswer { proxy_id, outcome, .. } = answer?;
                self.tell(proxy_id, outcome).await?;
            }
        }
        Some(())
    }
}

impl Drop for Round {
    fn drop(&mut self) {
        let mut links = self.relay.links.lock();
        links.orders.remove(&self.id);
        for link in self.ordered.values().filter(|_| self.request.is_endless) {
            let end = Ok(RelayOrder { id: self.id, request: None });
            // The end of its stream also ends a proxy's orders.
            if links.attendees.get(link).is_some_and(|(_, orders)| orders.try_send(end).is_err()) {
                links.attendees.remove(link);
            }
        }
    }
}

#[tonic::async_trait]
impl Relay for RelayService {
    type AttendStream = ReceiverStream<Result<RelayOrder, Status>>;
    type AskStream = ReceiverStream<Result<RelayAnswer, Status>>;

    async fn attend(
        &self,
        request: Request<Streaming<RelayAnswer>>,
    ) -> Result<Response<Self::AttendStream>, Status> {
        let mut answers = request.into_inner();
        let first =
            answers.message().await?.ok_or_else(|| Status::invalid_argument("name the proxy first"))?;
        let ((orders, stream), links) = (mpsc::channel(QUEUED_MAX), self.links.clone());
        let link = links.lock().next_id();
        links.lock().attendees.insert(link, (first.proxy_id.clone(), orders));
        tokio::spawn(async move {
            while let Ok(Some(answer)) = answers.message().await {
                let id = answer.order;
                let answer = RelayAnswer { proxy_id: first.proxy_id.clone(), ..answer };
                let orders = &mut links.lock().orders;
                // A caller that reads too slowly loses its stream, and holds up no other.
                if orders.get(&id).is_some_and(|order| order.try_send(answer).is_err()) {
                    orders.remove(&id);
                }
            }
            links.lock().attendees.remove(&link);
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn ask(&self, request: Request<RelayRequest>) -> Result<Response<Self::AskStream>, Status> {
        if self.core.states.borrow().state.cluster_id.is_empty() {
            return Err(Status::unavailable("this node does not know the cluster yet"));
        }
        let ((answers, received), (caller, stream)) = (mpsc::channel(QUEUED_MAX), mpsc::channel(1));
        let mut links = self.links.lock();
        if links.orders.len() >= ORDERS_MAX {
            return Err(Status::resource_exhausted("too many commands for all servers are under way"));
        }
        let id = links.next_id();
        let relay = self.clone();
        let request = request.into_inner();
        links.orders.insert(id, answers);
        drop(links);
        let round = Round { relay, id, request, caller, ordered: BTreeMap::new(), told: BTreeSet::new() };
        tokio::spawn(round.run(received));
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}
