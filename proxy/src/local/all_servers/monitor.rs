//! MONITOR on all proxies. Whenever lines may be missing, the client gets one that says so, from the caller `miraft`.

use std::{
    future::poll_fn,
    net::Ipv4Addr,
    rc::Rc,
    sync::{Arc, Weak},
    task::Poll,
    time::Duration,
};

use bytes::Bytes;
use proto::v1::{RelayAnswer, RelayRequest, relay_answer::Outcome};
use resp::Reply;
use tokio::{
    sync::{mpsc, oneshot},
    task::spawn_local,
    time::{sleep, timeout},
};

use crate::{
    clients::{
        ClientInfo, ListenerKind,
        monitor::{self, Monitor},
    },
    connection::ClientContext,
    worker::{Call, Shared, Worker},
};

/// The time before the meta nodes are tried again, and between two checks that the client still monitors.
const PAUSE: Duration = Duration::from_secs(1);
/// The time for which lines are collected into one message.
const COLLECTING: Duration = Duration::from_millis(10);

/// Adds the lines of the other proxies to a client's monitor. Replies once they have begun to send them.
pub fn follow_others(ctx: &ClientContext, monitor: &Arc<Monitor>, call: Call) {
    let (begun, has_begun) = oneshot::channel::<()>();
    let token = ctx.reply_async(call, async move {
        let _ = has_begun.await;
        Reply::OK
    });
    ctx.conn.hold_messages(token);
    spawn_local(
        Follower { worker: ctx.worker.clone(), monitor: Arc::downgrade(monitor), begun: Some(begun) }.run(),
    );
}

struct Follower {
    worker: Rc<Worker>,
    monitor: Weak<Monitor>,
    /// The sender whose end lets the reply go.
    begun: Option<oneshot::Sender<()>>,
}

impl Follower {
    /// Passes lines to the client. Returns `None` if it no longer monitors.
    fn show(&self, lines: Vec<u8>) -> Option<()> {
        let shared = &self.worker.shared;
        shared.clients.show_to(&*self.monitor.upgrade()?, lines, || shared.now_ms());
        Some(())
    }

    fn warn(&self, text: &str) -> Option<()> {
        self.show(monitor::line(self.worker.shared.env.clock.now_ms(), 0, &"miraft", &[text.as_bytes()]))
    }

    fn pass_on(&self, RelayAnswer { address, outcome, .. }: RelayAnswer) -> Option<()> {
        match outcome {
            Some(Outcome::Reply(lines)) if lines.is_empty() => Some(()),
            Some(Outcome::Reply(lines)) => self.show(lines.into()),
            _ => self.warn(&format!("the server {address} does not answer, so its commands are missing")),
        }
    }

    async fn run(mut self) -> Option<()> {
        let meta = self.worker.cluster.meta_client().clone();
        let own = self.worker.cluster.proxy_id().to_string();
        let request = RelayRequest {
            words: vec![Bytes::from_static(b"MONITOR")],
            client: 0,
            skipped: vec![own],
            is_endless: true,
        };
        let mut has_warned = false;
        while self.monitor.strong_count() > 0 {
            for address in meta.addresses_leader_first() {
                let mut first = Vec::new();
                let Ok(mut stream) = meta.begin_relay(&address, request.clone(), &mut first).await else {
                    continue;
                };
                self.begun = None;
                if std::mem::take(&mut has_warned) {
                    self.warn("the commands of the other servers are shown again")?;
                }
                first.into_iter().try_for_each(|answer| self.pass_on(answer))?;
                loop {
                    match timeout(PAUSE, stream.message()).await {
                        Ok(Ok(Some(answer))) => self.pass_on(answer)?,
                        Ok(_) => break,
                        Err(_) => drop(self.monitor.upgrade()?),
                    }
                }
                break;
            }
            self.begun = None;
            if !std::mem::replace(&mut has_warned, true) {
                self.warn("no meta node passes on the commands of the other servers, so they are missing")?;
            }
            sleep(PAUSE).await;
        }
        None
    }
}

/// The place of another proxy's client among the monitors of this one.
struct Guest {
    shared: Arc<Shared>,
    info: Arc<ClientInfo>,
    monitor: Arc<Monitor>,
}

impl Drop for Guest {
    fn drop(&mut self) {
        self.shared.clients.monitors.leave(&self.monitor);
    }
}

/// Sends the lines of this proxy as the answers to an order, after one that is empty.
pub async fn send_lines(shared: Arc<Shared>, order: u64, answers: mpsc::Sender<RelayAnswer>) {
    let address = (Ipv4Addr::UNSPECIFIED, 0).into();
    let info = Arc::new(ClientInfo::new(0, address, address, ListenerKind::Plain, shared.now_ms()));
    let guest = Guest { monitor: shared.clients.monitors.join(info.clone()), shared, info };
    let send = async |outcome| {
        answers.send(RelayAnswer { order, outcome: Some(outcome), ..RelayAnswer::default() }).await
    };
    let mut lines = Vec::new();
    // A monitor that falls too far behind is killed.
    while !guest.info.is_killed() && send(Outcome::Reply(lines.into())).await.is_ok() {
        sleep(COLLECTING).await;
        let frames = poll_fn(|cx| {
            guest.info.set_waker(cx.waker());
            Some(guest.monitor.take()).filter(|frames| !frames.is_empty()).map_or(Poll::Pending, Poll::Ready)
        });
        lines = Vec::from_iter(frames.await.iter().map(|frame| frame.head())).concat();
    }
    drop(guest);
    let _ = send(Outcome::Silence(0)).await;
}
