//! Decides when a client of the cluster listener gets MOVED or CLUSTERDOWN instead of a result.
//!
//! Every proxy can serve every slot, so the decision depends only on the announced topology. A slot is
//! refused if no proxy announces it, if its master is a proxy that this one has forgotten or never met, or if
//! another proxy is its master and the option `moved` is `always`, or the client has an outdated map of slots
//! that are announced near their keys (ADR 84).

use std::sync::atomic::Ordering::Relaxed;

use commands::{CommandError, Kind, Spec, flags::flag};
use resp::Reply;
use topology::{Slot, slot_of};

use super::cluster_signs::repeats_commands;
use crate::{
    clients::{Keyspace, ListenerKind},
    connection::{ClientContext, ClusterSigns, Connection, KnownMasters},
    options::Moved,
    routing::{Announced, Relation},
};

const OUTDATED_MAP: &str = "CLUSTERDOWN This key is at another master: read the slots again with CLUSTER SLOTS, or use \
    the plain listener";

/// Begins to redirect a client with an outdated map while slots are announced near their keys. The map may be older than the
/// connection if that belongs to a library. Tools such as `redis-cli` name none, and are served.
///
/// Only a lone command begins it, because not every library follows MOVED in a pipeline or a transaction. It then goes on, or
/// a command that is already on its way would overtake the redirected one.
///
/// Returns an error to send instead of the first MOVED if the client may lack a master. redis-py takes a redirection to an
/// announced replica for a failover, and would then take that proxy for the only master.
#[inline]
pub fn notice_outdated_map(ctx: &mut ClientContext, args: &[&[u8]], spec: &Spec) -> Option<Reply> {
    let ClientContext { session, conn, .. } = ctx;
    if session.keyspace == Keyspace::Whole {
        return None;
    }
    let is_in_transaction = session.transaction.is_some() || session.watched.slots().next().is_some();
    let is_lone = ctx.is_lone_request && !conn.has_pending_replies() && !is_in_transaction;
    if !is_lone || session.is_silent() || matches!(spec.kind, Kind::Local) {
        return None;
    }
    let mut refusal = None;
    conn.worker.backend.with_announced(&mut |announced| {
        if announced.is_near_keys()
            && let Ok(Some(slot)) = spec.slot(args)
            && matches!(announced.master(slot), Some((Relation::Other, _)))
            && (session.has_seen_one_master || !conn.info.names.lock().lib_name.is_empty())
            && !conn.info.flags.redirected.swap(true, Relaxed)
            && repeats_commands(&conn.info)
        {
            let (KnownMasters::Presumed(known) | KnownMasters::Confirmed(known)) = &session.known_masters
            else {
                return;
            };
            if !announced.suits(known) || session.cluster_signs != ClusterSigns::Enough {
                session.known_masters = KnownMasters::Presumed(announced.masters().clone());
                refusal = Some(Reply::error(OUTDATED_MAP));
            }
        }
    });
    refusal
}

/// Returns true if the client gets MOVED for the slots of other masters.
fn gets_moved(conn: &Connection, announced: &Announced) -> bool {
    conn.worker.shared.settings.moved == Moved::Always
        || announced.is_near_keys() && conn.info.flags.redirected.load(Relaxed)
}

/// Returns the redirection or error that replaces a command on the cluster listener, or `None` if the command
/// is served here.
pub fn for_keys(conn: &Connection, args: &[&[u8]], spec: &Spec) -> Option<Reply> {
    if conn.info.listener == ListenerKind::Plain {
        return None;
    }
    let mut refusal = None;
    conn.worker.backend.with_announced(&mut |announced| {
        if gets_moved(conn, announced) || !announced.covers_all_slots() {
            let mut slots = spec.key_positions(args).map(|at| slot_of(args[at]));
            refusal = slots.find_map(|slot| check_slot(conn, announced, slot, spec));
        }
    });
    let is_moved = matches!(&refusal, Some(Reply::Error(text)) if text.starts_with(b"MOVED"));
    match is_moved && spec.slot(args).is_err() {
        // Keys in several slots have no single node to redirect to.
        true => Some(CommandError::CrossSlot.into()),
        false => refusal,
    }
}

/// Resolves to a redirection or error once the topology changes so that a blocked command is no longer served
/// here.
pub async fn until_redirected(conn: &Connection, args: &[&[u8]], spec: &Spec) -> Reply {
    let mut topologies = conn.worker.cluster.topologies();
    loop {
        conn.worker.backend.catch_up();
        if let Some(refusal) = for_keys(conn, args, spec) {
            return refusal;
        }
        if conn.info.listener == ListenerKind::Plain || !topologies.changed().await {
            std::future::pending::<()>().await;
        }
    }
}

/// Returns the redirection or error for `slot`, if any, for a command that needs a slot but names no key.
pub fn for_slot(conn: &Connection, slot: Slot, spec: &Spec) -> Option<Reply> {
    let mut refusal = None;
    conn.worker.backend.with_announced(&mut |announced| refusal = check_slot(conn, announced, slot, spec));
    refusal
}

fn check_slot(conn: &Connection, announced: &Announced, slot: Slot, spec: &Spec) -> Option<Reply> {
    let Some((relation, address)) = announced.master(slot) else {
        return Some(Reply::error("CLUSTERDOWN Hash slot not served"));
    };
    let readonly = conn.info.flags.readonly.load(Relaxed) && !spec.flags.has(flag::WRITE);
    let is_served = match relation {
        Relation::Myself => true,
        // A replica serves its master's shard channels even without READONLY.
        Relation::MyMaster if readonly || spec.flags.has(flag::PUBSUB) => true,
        Relation::MyMaster | Relation::Other => !gets_moved(conn, announced),
        Relation::Unmet => false,
    };
    (!is_served).then(|| Reply::error(format!("MOVED {} {address}", slot.number())))
}
