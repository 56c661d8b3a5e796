//! Tells the connections of redis-py's cluster client from those of its plain client on the same host (ADR 104).
//!
//! Both send the same handshake. A connection counts as the cluster client's if it sends only keys of this master, and either
//! many or right after a reading of the slots. In the second case it must also repeat a command that gets TRYAGAIN. Other
//! libraries are not asked for such signs, because they would not get over a refusal.

use commands::{Id, Kind, Spec};

use crate::{
    clients::ClientInfo,
    connection::{ClientContext, ClusterSigns, Repetition},
    readings::ClientKey,
    routing::Relation,
};

/// The libraries that read the slots after CLUSTERDOWN and repeat the command, so that a refusal only delays it.
const REPEATING_LIBRARIES: [&[u8]; 2] = [b"redis-py", b"valkey-py"];
/// The time after TRYAGAIN within which the same command counts as the library's repetition. That waits for 50 ms at most.
const REPEATED_WITHIN_MS: u64 = 250;

pub(super) fn repeats_commands(connection: &ClientInfo) -> bool {
    let library = &connection.names.lock().lib_name;
    REPEATING_LIBRARIES.iter().any(|name| library.starts_with(name))
}

/// Records the signs in a command to one of several masters.
#[inline]
pub(super) fn observe(ctx: &mut ClientContext, spec: &Spec, args: &[&[u8]]) {
    let signs = ctx.session.cluster_signs;
    let is_settled = matches!(signs, ClusterSigns::Enough | ClusterSigns::ForeignKey);
    if is_settled || matches!(spec.kind, Kind::Local) && spec.id != Id::Command {
        return;
    }
    if signs == ClusterSigns::New && are_enough(ctx) && ctx.session.cluster_signs == ClusterSigns::Enough {
        return;
    }
    let Ok(Some(slot)) = spec.slot(args) else { return };
    let mut is_own = false;
    ctx.worker.backend.with_announced(&mut |announced| {
        is_own = !matches!(announced.master(slot), Some((Relation::Other, _)));
    });
    ctx.session.has_claimed_reading &= is_own;
    ctx.session.cluster_signs = match signs {
        _ if !is_own => ClusterSigns::ForeignKey,
        ClusterSigns::OwnKeys { slots, .. } if slots.contains(&slot) => signs,
        ClusterSigns::OwnKeys { count, slots } if usize::from(count) == slots.len() => ClusterSigns::Enough,
        ClusterSigns::OwnKeys { count, mut slots } => {
            slots[usize::from(count)] = slot;
            ClusterSigns::OwnKeys { count: count + 1, slots }
        }
        _ => ClusterSigns::OwnKeys { count: 1, slots: [slot; _] },
    };
}

/// Returns true if the connection counts as a cluster client's. One that does not yet claims a fresh reading, if there is one.
pub(super) fn are_enough(ctx: &mut ClientContext) -> bool {
    let shared = &ctx.worker.shared;
    let session = &mut ctx.session;
    if session.cluster_signs == ClusterSigns::Enough || session.has_claimed_reading {
        return true;
    }
    if !repeats_commands(&ctx.conn.info) {
        session.cluster_signs = ClusterSigns::Enough;
        return true;
    }
    session.has_claimed_reading = shared.readings.claim(ClientKey::of(&ctx.conn.info), shared.now_ms());
    if session.has_claimed_reading && session.cluster_signs == ClusterSigns::ForeignKey {
        // A cluster client sends such a key after its slots have changed.
        session.cluster_signs = ClusterSigns::New;
    }
    session.has_claimed_reading
}

/// Returns true if a command on all keys must get TRYAGAIN first, because the connection has only claimed a reading.
pub(super) fn must_repeat(ctx: &mut ClientContext, command: Id) -> bool {
    let now_ms = ctx.worker.shared.now_ms();
    let session = &mut ctx.session;
    if session.cluster_signs == ClusterSigns::Enough {
        return false;
    }
    session.repetition = match session.repetition {
        Repetition::Asked { command: asked, at_ms }
            if asked == command && now_ms < at_ms + REPEATED_WITHIN_MS =>
        {
            Repetition::Seen
        }
        Repetition::Seen => Repetition::Seen,
        _ => Repetition::Asked { command, at_ms: now_ms },
    };
    session.repetition != Repetition::Seen
}

/// Returns true if a script of the connection may cover this master's keys. Scripts are frequent, so those of a plain client
/// must not use up the readings of a cluster client on its host.
pub(super) fn admit_script(ctx: &mut ClientContext) -> bool {
    ctx.session.cluster_signs != ClusterSigns::ForeignKey && are_enough(ctx)
}
