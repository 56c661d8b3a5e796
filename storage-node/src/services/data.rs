//! The data service: receives batches of commands from proxies and sends back the replies, on one stream per
//! proxy worker. Proxies in other processes use gRPC; proxies in this process use an in-memory stream.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use daemon::{
    grpc,
    local::{DataStream, LocalData},
    memory::Quota,
};

use proto::{
    Caller, OwnCluster,
    pieces::Joiner,
    v1::{Batch, DataReply, DataRequest, Refusal, data_server::Data},
};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::{Request, Response, Status, Streaming};
use topology::GroupId;

use crate::{
    group::{Incoming, ReplyQueue, Thread},
    replicas::Replicas,
    services::duplex::{Duplex, StreamHandler},
};

/// The bytes from which on a message makes its stream's buffer long.
const LONG_MESSAGE_BYTES: usize = 256 << 10;

/// The gRPC service that passes batches of commands from proxies to the replicas of this node.
pub struct DataService {
    replicas: Replicas,
    cluster: OwnCluster,
    quota: Quota,
}

impl DataService {
    pub fn new(replicas: Replicas, cluster: OwnCluster, quota: Quota) -> Self {
        Self { replicas, cluster, quota }
    }
}

#[tonic::async_trait]
impl Data for DataService {
    type StreamStream = Duplex<DataHandler>;

    async fn stream(
        &self,
        request: Request<Streaming<DataRequest>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        let caller = self.cluster.admit(&request)?;
        let handler = DataHandler::new(&self.replicas, &self.quota, Thread::Node);
        Ok(Response::new(Duplex::new(caller, request.into_inner(), handler)))
    }
}

/// The data service for proxies that run in the same process as this node, without gRPC.
pub struct LocalService {
    pub replicas: Replicas,
    pub cluster: OwnCluster,
    pub quota: Quota,
    /// Cancelled when the node stops.
    pub stopped: CancellationToken,
}

impl LocalData for LocalService {
    fn open(&self, caller: &Request<()>) -> Result<Box<dyn DataStream>, Status> {
        let caller = self.cluster.admit(caller)?;
        let stopped = Box::pin(self.stopped.clone().cancelled_owned());
        let handler = DataHandler::new(&self.replicas, &self.quota, Thread::Proxy);
        Ok(Box::new(LocalStream { caller, handler, stopped }))
    }
}

struct LocalStream {
    caller: Caller,
    handler: DataHandler,
    stopped: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl DataStream for LocalStream {
    fn send(&mut self, request: DataRequest) {
        self.handler.submit(request.batches);
    }

    fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Option<DataReply>> {
        if self.caller.is_foreign() || self.stopped.as_mut().poll(cx).is_ready() {
            return Poll::Ready(None);
        }
        self.handler.queue.poll_message(cx).map(Some)
    }
}

/// The state of one proxy worker's stream: routes its batches to replicas and queues the replies for it.
pub struct DataHandler {
    replicas: Replicas,
    queue: Arc<ReplyQueue>,
    thread: Thread,
    joiner: Joiner,
    /// True once a long message has come. The gRPC buffer from which batches are cut then keeps that size.
    has_long_buffer: bool,
}

impl DataHandler {
    fn new(replicas: &Replicas, quota: &Quota, thread: Thread) -> Self {
        let queue = Arc::new(ReplyQueue::new(quota));
        Self { replicas: replicas.clone(), queue, thread, joiner: Joiner::default(), has_long_buffer: false }
    }

    fn submit(&self, batches: Vec<Batch>) {
        for batch in batches {
            let mut incoming = Incoming::new(batch, self.queue.clone());
            let Some(replica) = self.replicas.get(GroupId(incoming.batch.group)) else {
                incoming.refuse(Refusal::UnknownGroup, 0, 0);
                continue;
            };
            if let Some(request) = incoming.batch.job_request.take() {
                replica.answer_job_request(*request, incoming);
                continue;
            }
            replica.report_unreachable(incoming.batch.unreachable_leader);
            if let Some(demands) = incoming.batch.demands.take() {
                replica.shared().limit_work(*demands, &self.queue);
            }
            if let Some(declined) = replica.shared().read_directly(incoming, self.thread) {
                replica.submit(declined);
            }
        }
    }
}

impl StreamHandler for DataHandler {
    type Request = DataRequest;
    type Reply = DataReply;

    fn handle(&mut self, mut message: DataRequest) -> Result<(), Status> {
        let bytes: usize = message.batches.iter().map(|batch| batch.commands.len()).sum();
        self.has_long_buffer |= bytes + message.piece.len() >= LONG_MESSAGE_BYTES;
        if self.has_long_buffer {
            // A batch that waits would keep the whole buffer in memory, of which the quota counts only its own part.
            for Batch { commands, follows, audited_keys, .. } in &mut message.batches {
                for field in [commands, follows, audited_keys] {
                    *field = Bytes::copy_from_slice(field);
                }
            }
        }
        let batches = self.joiner.join_batches(message, grpc::MESSAGE_BYTES_MAX);
        self.submit(
            batches.map_err(|_| Status::invalid_argument("the pieces of a batch do not have its length"))?,
        );
        Ok(())
    }

    fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Result<DataReply, Status>> {
        self.queue.poll_message(cx).map(Ok)
    }
}

impl Drop for DataHandler {
    fn drop(&mut self) {
        self.queue.close();
    }
}

#[cfg(test)]
mod tests {
    use daemon::{env::Env, grpc};
    use proto::v1::{data_client::DataClient, data_server::DataServer};
    use test_kit::lockstep::Lockstep;
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn proxies_of_another_cluster_are_refused() {
        Lockstep::start();
        let env = Env::real();
        let listener = env.net.bind("127.0.0.1:0").await.expect("bound");
        let addr = listener.local_addr().expect("address").to_string();
        let service = DataService::new(Replicas::default(), OwnCluster::of("b"), env.quota.clone());
        let router = grpc::server().add_service(DataServer::new(service));
        tokio::spawn(grpc::serve(listener, router, std::future::pending()));
        let open = async |own: &str| {
            let mut client = DataClient::new(grpc::channel(&env, &addr).expect("an address"));
            let requests = futures::stream::pending::<DataRequest>();
            let opened = client.stream(OwnCluster::of(own).signed(Request::new(requests))).await;
            opened.map(drop).map_err(|status| status.code())
        };
        assert_eq!(open("a").await, Err(Code::PermissionDenied));
        assert_eq!(open("b").await, Ok(()));
    }
}
