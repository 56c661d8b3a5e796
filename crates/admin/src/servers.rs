//! The calls that any running meta node answers, with or without a majority.

use daemon::meta_client::{MetaClient, relay::Answers};
use proto::v1::RelayRequest;

use crate::{Admin, AdminError};

impl Admin {
    pub fn client(&self) -> &MetaClient {
        &self.client
    }

    /// Returns the address of each meta node that answers, its leader's first, and a text about each other one.
    pub async fn running_metas(&self) -> Result<(Vec<String>, Vec<String>), AdminError> {
        let nodes = self.query_each().await;
        let view = self.best_view(&nodes)?;
        let mut running =
            Vec::from_iter(nodes.iter().filter_map(|node| Some((node.answer.as_ref().ok()?, &node.address))));
        running.sort_by_key(|(members, _)| (members.own_id != view.leader.unwrap_or(0), members.own_id));
        running.dedup_by_key(|(members, _)| members.own_id);
        let is_down = |id: u64| running.iter().all(|(members, _)| members.own_id != id);
        let down = view.members.iter().filter(|member| is_down(member.id));
        let down = down.map(|member| format!("{} does not answer", member.address)).collect();
        Ok((running.into_iter().map(|(_, address)| address.clone()).collect(), down))
    }

    /// Has all proxies execute a command about their clients.
    pub async fn ask_proxies(&self, words: Vec<String>) -> Result<Answers, AdminError> {
        let request =
            RelayRequest { words: words.into_iter().map(Into::into).collect(), ..RelayRequest::default() };
        self.client
            .ask_proxies(&self.running_metas().await?.0, request)
            .await
            .map_err(AdminError::Unreachable)
    }
}
