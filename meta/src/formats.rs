//! Polls the other meta nodes for the newest data format that they can read, while the cluster's format can
//! still be raised. Storage nodes and proxies report theirs in each heartbeat.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use proto::v1::MetaMember;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use topology::FORMAT;

use crate::{core::Core, peers};

const QUERY_INTERVAL: Duration = Duration::from_secs(2);

/// Polls the members' formats while this node leads, until `stop` is cancelled or the cluster uses the newest
/// format.
pub(crate) async fn poll_formats(core: Arc<Core>, stop: CancellationToken) {
    let ask = async {
        let mut leaderships = core.leadership.subscribe();
        while !is_newest(&core) && leaderships.wait_for(Option::is_some).await.is_ok() {
            let formats = query_members(&core).await;
            core.tracker.lock().set_meta_formats(formats);
            sleep(QUERY_INTERVAL).await;
        }
    };
    tokio::select! {
        () = ask => {}
        () = stop.cancelled() => {}
    }
}

/// Returns true if the cluster uses the newest data format of this build. A cluster's format never decreases.
fn is_newest(core: &Core) -> bool {
    core.states.borrow().state.format >= FORMAT
}

/// Returns the newest data format that each meta node reads, by node id. Nodes that do not reply are left
/// out.
async fn query_members(core: &Core) -> BTreeMap<u64, u32> {
    let members = core.consensus.members().members;
    let ask = |member: MetaMember| async move {
        if member.id == core.consensus.id {
            return Some((member.id, FORMAT));
        }
        let answer = peers::query(&core.env, &member.addr, &core.consensus.cluster).await.ok()?;
        Some((member.id, answer.view.format))
    };
    join_all(members.into_iter().map(ask)).await.into_iter().flatten().collect()
}
