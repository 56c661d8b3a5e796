//! Takes a moment before FLUSHALL and FLUSHDB where the backup policy records moments, so that no key that they delete
//! is missing from the backups. The flush waits for the groups, but never for the archive.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use commands::{Id, Spec};
use daemon::{env::Env, grpc};
use futures::future::join_all;
use moment::{Groups, Moment};
use proto::{
    OwnCluster,
    v1::{ExportPurpose, FlushMoment, backup_client::BackupClient},
};
use tokio::time::{sleep, timeout};
use tonic::Request;

use crate::{
    connection::{ClientContext, Execution, Queued},
    routing::Topologies,
};

/// The longest time for taking the moment, after which the flush goes on without it.
const TAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest wait for a storage node to accept the moment.
const HAND_OVER_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Returns `None` if the command can run now. Otherwise pauses the client until the moment is taken.
#[inline]
pub fn await_flush_moment(ctx: &mut ClientContext, spec: &Spec) -> Option<Execution> {
    let is_flush = |spec: &Spec| matches!(spec.id, Id::Flushall | Id::Flushdb);
    let flushes = match &ctx.session.transaction {
        None => is_flush(spec),
        Some(transaction) => {
            let is_queued = |queued: &Queued| matches!(queued, Queued::Keyed(spec) | Queued::Async { spec, .. } if is_flush(spec));
            spec.id == Id::Exec && transaction.whole_db.is_some() && transaction.queued.iter().any(is_queued)
        }
    };
    if !flushes || std::mem::replace(&mut ctx.session.has_flush_moment, true) {
        return None;
    }
    let topologies = ctx.worker.cluster.topologies();
    if !topologies.newest().routes.state.backups.records_moments() {
        return None;
    }
    let databases = flushed_databases(ctx, spec);
    let conn = ctx.conn.clone();
    let env = ctx.worker.shared.env.clone();
    ctx.conn.pause_for(async move {
        // The moment has to contain the client's own earlier writes.
        while conn.has_pending_replies() {
            sleep(POLL_INTERVAL).await;
        }
        if let Err(error) = take(&env, &topologies, databases).await {
            tracing::warn!("a flush has no moment of its own in the backups: {error:#}");
        }
    });
    Some(Execution::Paused { until_ms: 0 })
}

/// Returns a bit for each database whose present keys the command or its transaction may delete.
fn flushed_databases(ctx: &ClientContext, spec: &Spec) -> u64 {
    let reaches_others = |spec: &Spec| matches!(spec.id, Id::Flushall | Id::Select | Id::Swapdb);
    let mut queued = ctx.session.transaction.iter().flat_map(|transaction| &transaction.queued);
    let is_wide = |queued: &Queued| matches!(queued, Queued::Keyed(spec) | Queued::Async { spec, .. } | Queued::Local { spec, .. } if reaches_others(spec));
    if reaches_others(spec) || queued.any(is_wide) { u64::MAX } else { 1 << ctx.session.db }
}

/// Takes a moment, and hands it to each storage node that is or can become the backup coordinator, unless the
/// `databases` have no keys to lose.
async fn take(env: &Env, topologies: &Topologies, databases: u64) -> anyhow::Result<()> {
    let groups = || {
        let topology = topologies.newest();
        Groups::new(&topology.routes.state, &topology.leaders)
    };
    let moment = timeout(TAKE_TIMEOUT, Moment::take(env, groups, ExportPurpose::ForTail));
    let Moment { groups, holds, time_ms, .. } = moment.await.context("a group does not answer")??;
    if holds.iter().all(|held| databases & !held.empty_databases == 0) {
        return Ok(());
    }
    let moment = FlushMoment {
        time_ms,
        groups: groups.into_iter().map(|stream| stream.group().0).zip(holds).collect(),
    };

    let state = &topologies.newest().routes.state;
    let replicas = state.coordinating_group().into_iter().flat_map(|(_, group)| &group.replicas);
    let calls = replicas.filter_map(|replica| state.stores.get(&replica.store)).map(async |node| {
        let mut client = BackupClient::new(grpc::channel(env, &node.rpc_addr).ok()?);
        let request = OwnCluster::of(&state.cluster_id).signed(Request::new(moment.clone()));
        timeout(HAND_OVER_TIMEOUT, client.before_flush(request)).await.ok()?.ok()
    });
    ensure!(join_all(calls).await.iter().any(Option::is_some), "no storage node accepts it");
    Ok(())
}
