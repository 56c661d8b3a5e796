//! Sends a command to all proxies through the meta nodes (ADR 96).

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use proto::v1::{
    RelayAnswer, RelayRequest,
    relay_answer::{Outcome, Silence},
    relay_client::RelayClient,
};
use tokio::time::timeout;
use tonic::{Status, Streaming};

use super::MetaClient;
use crate::grpc;

/// The time for which a meta node waits for the proxies.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The further time that the meta node itself gets.
const RELAY_TIMEOUT: Duration = Duration::from_secs(1);

/// The outcome of a command on all proxies.
#[derive(Debug, Default)]
pub struct Answers {
    /// The replies in RESP3, by the addresses of the proxies.
    pub replies: BTreeMap<String, Bytes>,
    /// The addresses of the proxies that have not answered.
    pub silent: Vec<String>,
}

impl MetaClient {
    /// Has all proxies execute a command, each at most once unless a meta node fails meanwhile. The next of these meta nodes is
    /// asked for the proxies that the last one does not reach. The error says why no meta node has passed the command on.
    pub async fn ask_proxies(
        &self,
        addresses: &[String],
        mut request: RelayRequest,
    ) -> Result<Answers, String> {
        let mut answers = Answers::default();
        let mut causes = Vec::new();
        let mut absent = None;
        for address in addresses {
            let mut first = Vec::new();
            let asked = self.begin_relay(address, request.clone(), &mut first).await;
            let mut missed = Vec::new();
            for RelayAnswer { proxy_id, address, outcome, .. } in first {
                match outcome {
                    Some(Outcome::Reply(reply)) => drop(answers.replies.insert(address, reply)),
                    Some(Outcome::Silence(silence)) if silence == Silence::Late as i32 => {
                        answers.silent.push(address)
                    }
                    _ => {
                        missed.push(address);
                        continue;
                    }
                }
                request.skipped.push(proxy_id);
            }
            match asked {
                Ok(_) if absent.insert(missed).is_empty() => break,
                Ok(_) => {}
                Err(cause) => causes.push(format!("{address}: {cause}")),
            }
        }
        let absent = absent.ok_or_else(|| causes.join("; "))?;
        answers.silent.extend(absent.into_iter().filter(|address| !answers.replies.contains_key(address)));
        Ok(answers)
    }

    /// Sends a command through one meta node, and adds the first outcome of each proxy to `first`. Returns the stream of the
    /// further ones.
    pub async fn begin_relay(
        &self,
        address: &str,
        request: RelayRequest,
        first: &mut Vec<RelayAnswer>,
    ) -> Result<Streaming<RelayAnswer>, String> {
        let round = async {
            let client = RelayClient::new(self.channel_to(address)?);
            let mut stream =
                client.max_decoding_message_size(grpc::MESSAGE_BYTES_MAX).ask(request).await?.into_inner();
            loop {
                match stream.message().await?.ok_or_else(|| Status::aborted("it has ended the call"))? {
                    RelayAnswer { outcome: Some(Outcome::IsComplete(_)), .. } => return Ok(stream),
                    answer => first.push(answer),
                }
            }
        };
        let ended = timeout(ANSWER_TIMEOUT + RELAY_TIMEOUT, round).await.map_err(|_| "no answer")?;
        ended.map_err(|status: Status| grpc::cause_of(&status))
    }
}
