//! Decides when a client of the cluster listener gets MOVED or CLUSTERDOWN instead of a result.
//!
//! Every proxy can serve every slot, so the decision depends only on the announced topology. A slot is
//! refused if no proxy announces it, if its master is a proxy that this one has forgotten or never met, or if
//! another proxy is its master and the option `moved` is `always`.

use std::sync::atomic::Ordering::Relaxed;

use commands::{CommandError, Spec, flags::flag};
use resp::Reply;
use topology::{Slot, slot_of};

use crate::{
    clients::ListenerKind,
    connection::Connection,
    options::Moved,
    routing::{Announced, Relation},
};

/// Returns the redirection or error that replaces a command on the cluster listener, or `None` if the command
/// is served here.
pub fn for_keys(conn: &Connection, args: &[&[u8]], spec: &Spec) -> Option<Reply> {
    if conn.info.listener == ListenerKind::Plain {
        return None;
    }
    let moved = conn.worker.shared.settings.moved;
    let mut refusal = None;
    conn.worker.backend.with_announced(&mut |announced| {
        if moved == Moved::Always || !announced.covers_all_slots() {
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
        Relation::MyMaster | Relation::Other => conn.worker.shared.settings.moved == Moved::Never,
        Relation::Unmet => false,
    };
    (!is_served).then(|| Reply::error(format!("MOVED {} {address}", slot.number())))
}
