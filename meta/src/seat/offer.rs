//! The calls of the `Seats` service: a server's offer of its meta node, and an operator's question for spares.

use std::time::Duration;

use daemon::{env::Env, grpc};
use proto::v1::{OfferRequest, SparesRequest, seats_client::SeatsClient};
use tokio::time::timeout;
use tonic::{Code, Request, transport::Channel};

use super::Server;
use crate::{identity::Identity, options::Options};

const OFFER_TIMEOUT: Duration = Duration::from_secs(2);
const SPARES_TIMEOUT: Duration = Duration::from_secs(5);

/// A server's offer of its meta node, which it sends again and again.
pub(crate) struct Offer {
    server: Server,
    env: Env,
    request: OfferRequest,
    /// The address of the leader that took the last offer, and the connection to it.
    leader: Option<(String, Channel)>,
}

impl Offer {
    pub fn new(server: &Server, env: &Env, options: &Options, identity: &Identity) -> Self {
        let request = OfferRequest {
            id: identity.id,
            addr: identity.address.clone(),
            storage_addr: server.storage_addr.clone().unwrap_or_default(),
            listed_hosts: options.peer_addresses().len() as u32,
            preferred: server.is_required,
        };
        Self { server: server.clone(), env: env.clone(), request, leader: None }
    }

    /// Sends the offer to meta's leader at `addr`. Returns false if that leader takes no offers, because it is a
    /// separate meta node. Other failures need no handling, since offers are repeated.
    pub async fn send(&mut self, addr: &str) -> bool {
        let kept = self.leader.take().filter(|(leader, _)| leader == addr).map(|(_, channel)| channel);
        let Some(channel) = kept.or_else(|| grpc::meta_channel(&self.env, addr).ok()) else { return true };
        let request = self.server.contacts.own_cluster().signed(Request::new(self.request.clone()));
        let Ok(answer) = timeout(OFFER_TIMEOUT, SeatsClient::new(channel.clone()).offer(request)).await
        else {
            return true;
        };
        self.leader = Some((addr.to_owned(), channel));
        !answer.is_err_and(|status| status.code() == Code::Unimplemented)
    }
}

/// Asks meta's leader at `addr` for the meta addresses of the servers that could take a vote. Returns `None` if
/// that leader leaves its members to operators, and the reason if the call fails.
pub async fn spares(env: &Env, addr: &str) -> Result<Option<Vec<String>>, String> {
    let channel = grpc::meta_channel(env, addr).map_err(|error| error.to_string())?;
    match timeout(SPARES_TIMEOUT, SeatsClient::new(channel).spares(SparesRequest {})).await {
        Ok(Ok(response)) => Ok(Some(response.into_inner().addrs)),
        Ok(Err(status)) if status.code() == Code::Unimplemented => Ok(None),
        Ok(Err(status)) => Err(grpc::cause_of(&status)),
        Err(_) => Err("no answer".to_owned()),
    }
}
