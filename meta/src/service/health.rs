//! The health report of the `MetaAdmin` service, built from the heartbeats of all storage nodes and proxies.

use proto::v1::GetHealthResponse;
use tokio::time::Instant;

use super::Service;

impl Service {
    pub(super) fn health(&self) -> GetHealthResponse {
        let published = self.core.states.borrow().clone();
        let now = Instant::now();
        let clock_ms = self.core.env.clock.now_ms();
        let members = self.core.consensus.member_ids();
        let leads_for_ms = self
            .core
            .leadership()
            .map_or(0, |leadership| now.duration_since(leadership.begun).as_millis() as u64);
        let tracker = self.core.tracker.lock();
        GetHealthResponse {
            stores: tracker.store_health(&published.state, now),
            proxies: tracker.proxy_health(&published.state, now),
            clock_ms,
            behind_format: tracker.behind_format(&published.state, &members),
            leads_for_ms,
        }
    }
}
