//! Sends the activity of a proxy or storage node to every meta node. A report that does not arrive is not repeated.

use std::{sync::OnceLock, time::Duration};

use proto::v1::{ActivityReport, Figures, activity_client::ActivityClient};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};

use super::MetaClient;
use crate::usage;

/// The time between two reports.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// The sender of one role's reports.
pub struct Reporter {
    meta: MetaClient,
    /// The time of the last report, and the figures since the start of the process at that time.
    last: (Instant, Figures),
}

impl Reporter {
    pub fn new(meta: MetaClient) -> Self {
        let last = (Instant::now(), with_process(&meta, Figures::default()));
        Self { meta, last }
    }

    /// Waits until the next report is due, and returns the time since the last one.
    pub async fn due(&self) -> Duration {
        sleep_until(self.last.0 + REPORT_INTERVAL).await;
        self.last.0.elapsed()
    }

    /// Sends a report, with the part of `totals` that is new. Returns true if somebody is watching the keys.
    pub async fn send(&mut self, report: ActivityReport, totals: Figures) -> bool {
        let now = Instant::now();
        let totals = with_process(&self.meta, totals);
        let elapsed_ms = (now - self.last.0).as_millis() as u64;
        let report =
            ActivityReport { figures: Some(Figures { elapsed_ms, ..totals.since(&self.last.1) }), ..report };
        self.last = (now, totals);
        let mut calls = JoinSet::new();
        for channel in self.meta.addresses().iter().filter_map(|addr| self.meta.channel_to(addr).ok()) {
            let report = report.clone();
            let call = async move { ActivityClient::new(channel).report(report).await };
            calls.spawn(timeout(REPORT_INTERVAL * 3 / 4, call));
        }
        calls.join_all().await.into_iter().flatten().flatten().any(|receipt| receipt.get_ref().is_watched)
    }
}

/// Returns `figures` with the id and the resources of this process.
fn with_process(meta: &MetaClient, figures: Figures) -> Figures {
    static PROCESS: OnceLock<u64> = OnceLock::new();
    let (run_queue_us, time_slices) = usage::run_queue().unwrap_or_default();
    Figures {
        throttled_us: usage::throttled_us(),
        run_queue_us,
        time_slices,
        process: *PROCESS.get_or_init(|| meta.env.entropy.next_u64()),
        cpu_ms: (usage::cpu_seconds().unwrap_or(0.0) * 1000.0) as u64,
        memory_bytes: usage::resident_bytes().unwrap_or(0).cast_unsigned(),
        ..figures
    }
}
