//! Collects the files of a bug report from all processes that answer. Each is asked by itself, so none needs a majority.

use std::collections::{BTreeMap, BTreeSet};

use daemon::{diagnostics::COMMAND, grpc, tls::Role};
use futures::future::join_all;
use prost::Message as _;
use proto::v1::{DiagnosticsRequest, ProcessFiles, diagnostics_client::DiagnosticsClient};
use serde_json::Value;
use tokio::time::timeout;
use topology::ClusterState;

use crate::Admin;

/// The fields of the cluster state that have the rules and passwords of users.
const WITH_USERS: [&str; 3] = ["users", "configuration", "shared_configuration"];

/// The files of all processes.
#[derive(Default)]
pub struct Collected {
    /// The texts by their file names, for the first address at which each process has answered.
    pub processes: BTreeMap<String, BTreeMap<String, String>>,
    /// A sentence for each node that has not answered.
    pub missing: Vec<String>,
}

/// Returns the cluster state as JSON, without the users.
pub fn without_users(state: &ClusterState) -> Value {
    fn remove_from(value: &mut Value) {
        if let Value::Object(fields) = value {
            fields.retain(|name, _| !WITH_USERS.contains(&name.as_str()));
            fields.values_mut().for_each(remove_from);
        }
    }
    let mut json = serde_json::json!(state);
    remove_from(&mut json);
    json
}

impl Admin {
    /// Asks the meta nodes, the storage nodes of `state` and the proxies.
    pub async fn diagnostics(&self, state: Option<&ClusterState>) -> Collected {
        let metas = self.query_each().await.into_iter().map(|node| (Role::Meta, node.address));
        let stores = state.iter().flat_map(|state| state.stores.values()).filter(|node| !node.gone);
        let nodes = Vec::from_iter(metas.chain(stores.map(|node| (Role::Storage, node.rpc_addr.clone()))));
        let direct = join_all(nodes.iter().map(|(role, address)| self.diagnostics_of(*role, address)));
        let (direct, relayed) = tokio::join!(direct, self.ask_proxies(vec![COMMAND.to_owned()]));
        let mut collected = Collected::default();
        let mut answers = Vec::from_iter(nodes.into_iter().zip(direct));
        match relayed {
            Ok(relayed) => {
                let replies = relayed.replies.into_iter().map(|(address, reply)| {
                    ((Role::Proxy, address), ProcessFiles::decode(reply).map_err(|_| "it refuses".to_owned()))
                });
                let silent = relayed
                    .silent
                    .into_iter()
                    .map(|address| ((Role::Proxy, address), Err("no answer".to_owned())));
                answers.extend(replies.chain(silent));
            }
            Err(error) => collected.missing.push(format!("the proxies cannot be asked: {error}")),
        }
        let mut known = BTreeSet::new();
        for ((role, address), answer) in answers {
            match answer {
                Ok(answer) if !known.insert(answer.process) => {}
                Ok(answer) => drop(collected.processes.insert(address, answer.files.into_iter().collect())),
                Err(cause) => collected.missing.push(format!("{role} at {address}: {cause}")),
            }
        }
        collected
    }

    async fn diagnostics_of(&self, role: Role, address: &str) -> Result<ProcessFiles, String> {
        let channel = grpc::dialer(&self.env, role)(address).map_err(|error| error.to_string())?;
        let mut client = DiagnosticsClient::new(channel).max_decoding_message_size(grpc::MESSAGE_BYTES_MAX);
        match timeout(self.time_limit, client.collect(DiagnosticsRequest {})).await {
            Ok(Ok(files)) => Ok(files.into_inner()),
            Ok(Err(status)) => Err(grpc::cause_of(&status)),
            Err(_) => Err("no answer".to_owned()),
        }
    }
}
