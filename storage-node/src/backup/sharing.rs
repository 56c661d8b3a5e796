//! The proof that all storage nodes see one archive, and can write and read there (ADR 46).
//!
//! The coordinator writes an object with a new name. Each other node reads it and writes one of its own, which the
//! coordinator reads. A node that does not answer proves nothing, and stops nothing by itself.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use archive::{Archive, Area, MomentId};
use daemon::{env::Env, grpc};
use futures::future::join_all;
use proto::{
    OwnCluster,
    v1::{ArchiveCheck, ProbeRequest, backup_client::BackupClient},
};
use tokio::time::timeout;
use tonic::Request;
use topology::{ClusterState, StoreId};

use super::{Backups, Failure, target::Target};

/// The time that a node gives its archive for a probe. The coordinator waits a little longer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(12);
/// The time between two checks that all nodes see the archive, and that time after one that was not flawless. One
/// also precedes each copy, and follows the start of a node.
const CHECK_EVERY: Duration = Duration::from_secs(300);
const CHECK_AGAIN: Duration = Duration::from_secs(10);
const ANOTHER_ARCHIVE: &str = "the archive is not the one that the backup coordinator sees; give all storage \
     nodes the same `archive`, in S3 or in a directory that their machines share, for example through NFS";

/// The outcome of a probe on one node.
enum Proof {
    Given,
    /// The node or its archive has not answered, for this reason.
    Missing(String),
    /// The node cannot use the archive, with the cause and the next step.
    Failed(String),
}

/// Checks again and again that all nodes see the archive.
pub async fn keep_checking(env: &Env, backups: &Backups) {
    let mut reported = String::new();
    loop {
        let nodes = backups.state().stores.clone();
        let _is_in_the_status = check(env, backups, Duration::ZERO).await;
        let check = backups.status.lock().check.clone().unwrap_or_default();
        let is_flawless = check.error.is_empty() && check.refusal.is_empty() && check.unproven.is_empty();
        let problem = check.error + &check.refusal;
        if !problem.is_empty() {
            backups.failures.fetch_add(1, Ordering::Relaxed);
            if problem != reported {
                tracing::error!(problem, "no backup can be made");
            }
        }
        reported = problem;
        let mut views = backups.view.subscribe();
        let changed = views.wait_for(|view| view.state.stores != nodes);
        let _ = timeout(if is_flawless { CHECK_EVERY } else { CHECK_AGAIN }, changed).await;
    }
}

/// Has all nodes prove that they see the archive of this node, the coordinator, and puts the result into the status.
/// Fails unless a copy may be made.
pub async fn check(env: &Env, backups: &Backups, patience: Duration) -> Result<(), Failure> {
    let id = MomentId { time_ms: env.clock.now_ms(), nonce: env.entropy.next_u64() as u32 };
    let state = backups.state();
    let own = StoreId(backups.store.load(Ordering::Relaxed));
    let probed = async {
        let target = backups.target()?;
        let probed = probe_all(env, &target, &state, (id, own), patience).await;
        target.discard(&state.cluster_id, (Area::Probe, id)).await;
        probed
    };
    let probed = probed.await;
    let status = &mut *backups.status.lock();
    let (check, outcome) = match probed {
        Ok((proofs, is_shared)) => judge(&proofs, is_shared),
        Err(failure) => {
            let was_shared = status.check.as_ref().is_some_and(|check| check.shared);
            let shared = was_shared || others(&state, own).next().is_none();
            (ArchiveCheck { shared, error: failure.to_string(), ..ArchiveCheck::default() }, Err(failure))
        }
    };
    status.check = status.coordinates.then_some(check);
    outcome
}

fn others(state: &ClusterState, own: StoreId) -> impl Iterator<Item = (StoreId, &topology::StorageNode)> {
    state.stores.iter().map(|(&id, node)| (id, node)).filter(move |(id, node)| *id != own && node.is_member())
}

/// Returns the proof of each other node by its name, and true if the archive is not on this machine alone.
async fn probe_all(
    env: &Env,
    target: &Arc<Target>,
    state: &ClusterState,
    (id, own): (MomentId, StoreId),
    patience: Duration,
) -> Result<(Vec<(String, Proof)>, bool), Failure> {
    target.run(&state.cluster_id, patience, move |archive, _| Ok(archive.put_probe(id, own.0)?)).await?;
    let asked = others(state, own).map(async |(store, node)| {
        let encrypted = !target.recipients.is_empty();
        let request = ProbeRequest { probe: id.to_string(), coordinator: own.0, node: store.0, encrypted };
        (store, node.name.clone(), ask(env, state, &node.rpc_addr, request).await)
    });
    let answers = join_all(asked).await;
    let end = move |archive: &Archive, target: &Target| {
        let mut proofs = Vec::new();
        for (store, name, proof) in answers {
            proofs.push(match proof {
                Proof::Given if !archive.has_probe(id, store.0)? => {
                    (name, Proof::Failed(ANOTHER_ARCHIVE.to_owned()))
                }
                proof => (name, proof),
            });
        }
        let any = |is: fn(&Proof) -> bool| proofs.iter().any(|(_, proof)| is(proof));
        let is_shared = match target.location.directory() {
            _ if proofs.is_empty() => true,
            // The mark stands in for the witness while all other nodes are down.
            Some(_) if any(|proof| matches!(proof, Proof::Given)) => archive.mark_shared().map(|()| true)?,
            Some(_) if any(|proof| matches!(proof, Proof::Failed(_))) => false,
            Some(_) => archive.is_marked_shared()?,
            None => true,
        };
        Ok((proofs, is_shared))
    };
    target.run(&state.cluster_id, patience, end).await
}

async fn ask(env: &Env, state: &ClusterState, address: &str, request: ProbeRequest) -> Proof {
    let Ok(channel) = grpc::channel(env, address) else {
        return Proof::Missing("no valid address".to_owned());
    };
    let request = OwnCluster::of(&state.cluster_id).signed(Request::new(request));
    match timeout(CALL_TIMEOUT, BackupClient::new(channel).probe(request)).await {
        Ok(Ok(reply)) if reply.get_ref().fault.is_empty() => Proof::Given,
        Ok(Ok(reply)) => Proof::Failed(reply.into_inner().fault),
        Ok(Err(status)) => Proof::Missing(grpc::cause_of(&status)),
        Err(_) => Proof::Missing("no answer".to_owned()),
    }
}

/// Returns the report on the proofs, and an error unless a copy may be made.
fn judge(proofs: &[(String, Proof)], shared: bool) -> (ArchiveCheck, Result<(), Failure>) {
    let (mut failed, mut unproven) = (BTreeMap::<&str, Vec<&str>>::new(), Vec::new());
    for (name, proof) in proofs {
        match proof {
            Proof::Given => {}
            Proof::Missing(cause) => unproven.push(format!("{name} ({cause})")),
            Proof::Failed(cause) => failed.entry(cause).or_default().push(name),
        }
    }
    let on = |(cause, names): (&&str, &Vec<&str>)| match &names[..] {
        [name] => format!("on the storage node {name}, {cause}"),
        _ => format!("on the storage nodes {}, {cause}", names.join(" and ")),
    };
    let outcome = if !failed.is_empty() {
        Err(Failure::Permanent(failed.iter().map(on).collect::<Vec<_>>().join("; ")))
    } else if !shared {
        Err(Failure::Transient(format!(
            "no second storage node has ever seen the archive, so it may be on one machine alone; bring back one of \
             these: {}",
            unproven.join(", ")
        )))
    } else {
        Ok(())
    };
    let refusal = outcome.as_ref().err().map(ToString::to_string).unwrap_or_default();
    (ArchiveCheck { error: String::new(), refusal, shared, unproven }, outcome)
}

/// Does this node's part of a probe. A [`Failure::Transient`] proves nothing.
pub async fn answer(backups: &Backups, request: ProbeRequest) -> Result<(), Failure> {
    let unset =
        |_| Failure::Permanent("the option `archive` is not set; set it on all storage nodes".to_owned());
    let target = backups.target().map_err(unset)?;
    let state = backups.state();
    target.check_encryption(request.encrypted)?;
    let id: MomentId = request.probe.parse().map_err(|cause: &str| Failure::Transient(cause.to_owned()))?;
    if state.cluster_id.is_empty() {
        return Err(Failure::Transient("it has not heard from meta yet".to_owned()));
    }
    let hangs = || Failure::Transient("its archive does not answer".to_owned());
    let permit = target.probes.clone().try_acquire_owned().map_err(|_| hangs())?;
    let work = move |archive: &Archive, _: &Target| {
        let _held_by_the_thread = permit;
        if !archive.has_probe(id, request.coordinator)? {
            return Err(Failure::Permanent(ANOTHER_ARCHIVE.to_owned()));
        }
        Ok(archive.put_probe(id, request.node)?)
    };
    timeout(PROBE_TIMEOUT, target.run(&state.cluster_id, PROBE_TIMEOUT, work)).await.map_err(|_| hangs())?
}
