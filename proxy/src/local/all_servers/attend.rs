//! Keeps a stream open to every meta node, and executes the commands that other proxies and `miraft` send through it.

use std::{
    collections::{BTreeMap, HashMap},
    rc::Rc,
    time::Duration,
};

use daemon::{diagnostics, grpc, periodic::next_tick};
use prost::Message as _;
use proto::v1::{RelayAnswer, RelayOrder, RelayRequest, relay_answer::Outcome, relay_client::RelayClient};
use resp::{Protocol, Reply};
use tokio::{sync::mpsc, task::spawn_local, time::sleep};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::{execute_here, monitor, readings};
use crate::{local::client_filter::Asker, requests::args::borrow_args, worker::Worker};

/// The time before a stream is opened again, and between two looks at the addresses of meta.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// The most answers that wait for one meta node.
const QUEUED_MAX: usize = 16;

/// Attends all meta nodes. Never returns.
pub async fn attend(worker: Rc<Worker>) {
    let mut tasks = BTreeMap::new();
    loop {
        let addresses = worker.cluster.meta_client().addresses();
        tasks.retain(|address, _| addresses.contains(address));
        for address in addresses {
            let attending = keep_attending(worker.clone(), address.clone());
            tasks.entry(address).or_insert_with(|| AbortOnDropHandle::new(spawn_local(attending)));
        }
        next_tick(RETRY_AFTER).await;
    }
}

async fn keep_attending(worker: Rc<Worker>, address: String) {
    loop {
        // Until then the proxy does not know its cluster, and the node could be of another.
        if worker.shared.users.are_known()
            && let Err(status) = serve(&worker, &address).await
        {
            tracing::trace!(address, %status, "the stream of commands for all servers has ended");
        }
        sleep(RETRY_AFTER).await;
    }
}

async fn serve(worker: &Rc<Worker>, address: &str) -> Result<(), Status> {
    let (answers, stream) = mpsc::channel(QUEUED_MAX);
    let _ = answers
        .try_send(RelayAnswer { proxy_id: worker.cluster.proxy_id().to_string(), ..RelayAnswer::default() });
    let client = RelayClient::new(worker.cluster.meta_client().channel_to(address)?);
    let mut client = client.max_encoding_message_size(grpc::MESSAGE_BYTES_MAX);
    let mut orders = client.attend(ReceiverStream::new(stream)).await?.into_inner();
    let mut monitors = HashMap::new();
    while let Some(RelayOrder { id, request }) = orders.message().await? {
        let Some(RelayRequest { words, client, is_endless, .. }) = request else {
            monitors.remove(&id);
            continue;
        };
        let argv = borrow_args(&words);
        if is_endless && argv == [b"MONITOR"] {
            let lines = monitor::send_lines(worker.shared.clone(), id, answers.clone());
            monitors.insert(id, AbortOnDropHandle::new(spawn_local(lines)));
            continue;
        }
        let encoded = execute(Asker { worker, client }, &argv);
        let answer = RelayAnswer {
            order: id,
            outcome: Some(Outcome::Reply(encoded.into())),
            ..RelayAnswer::default()
        };
        answers.send(answer).await.map_err(|_| Status::cancelled("the meta node reads no answers"))?;
    }
    Ok(())
}

fn execute(asker: Asker<'_>, argv: &[&[u8]]) -> Vec<u8> {
    let outcome = match argv {
        [word] if *word == diagnostics::COMMAND.as_bytes() => {
            return diagnostics::collect(&asker.worker.shared.env).encode_to_vec();
        }
        [word, message @ ..] if *word == readings::COMMAND => {
            return readings::answer(&asker.worker.shared, message);
        }
        [_, args @ ..] => {
            commands::resolve(argv).map_err(Reply::from).and_then(|spec| execute_here(asker, spec, args))
        }
        [] => Err(Reply::error("ERR words: name a command")),
    };
    let mut encoded = Vec::new();
    resp::encode(&outcome.unwrap_or_else(|error| error), Protocol::Resp3, &mut encoded);
    encoded
}
