//! Observes the in-memory channel between the proxy and the storage node of a simulated server, and changes nothing.

use std::{
    future::pending,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use daemon::local::{DataStream, LocalData, LocalNodes};
use parking_lot::Mutex;
use proto::v1::{DataReply, DataRequest, Refusal};
use serde::{Deserialize, Serialize};
use tonic::{Request, Status};

use super::{env::elapsed_ms, trace::Trace};

/// The numbers of batches that the storage nodes have executed for the proxies of their own processes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InMemory {
    pub batches: u64,
    /// The batches among them that were answered before the proxy's task yielded.
    pub direct_reads: u64,
}

/// The counts and the trace, to which every in-memory reply of a run is added.
#[derive(Clone)]
pub struct Observer {
    pub counts: Arc<Mutex<InMemory>>,
    pub trace: Trace,
}

impl Observer {
    /// Waits until the storage node at `address` is in `nodes`, and then takes its place. Never returns.
    pub async fn observe(self, nodes: LocalNodes, address: String) {
        loop {
            if let Some(inner) = nodes.get(&address) {
                let _registered = nodes.add(&address, Arc::new(Node { inner, observer: self }));
                return pending().await;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

struct Node {
    inner: Arc<dyn LocalData>,
    observer: Observer,
}

impl LocalData for Node {
    fn open(&self, caller: &Request<()>) -> Result<Box<dyn DataStream>, Status> {
        let inner = self.inner.open(caller)?;
        Ok(Box::new(Stream { inner, observer: self.observer.clone(), just_sent: Vec::new() }))
    }
}

struct Stream {
    inner: Box<dyn DataStream>,
    observer: Observer,
    /// The ids of the batches that were sent since the proxy's task last yielded.
    just_sent: Vec<u64>,
}

impl DataStream for Stream {
    fn send(&mut self, request: DataRequest) {
        self.just_sent.extend(request.batches.iter().map(|batch| batch.id));
        self.inner.send(request);
    }

    fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Option<DataReply>> {
        let polled = self.inner.poll_reply(cx);
        let Poll::Ready(Some(message)) = &polled else {
            self.just_sent.clear();
            return polled;
        };
        let mut counts = self.observer.counts.lock();
        for reply in message.replies.iter().filter(|reply| reply.refusal() == Refusal::None) {
            counts.batches += 1;
            counts.direct_reads += u64::from(self.just_sent.contains(&reply.id));
            self.observer.trace.note(elapsed_ms(), "memory", &reply.replies);
        }
        polled
    }
}
