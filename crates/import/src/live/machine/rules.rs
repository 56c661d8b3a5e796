//! Decides what each command and each event may do in each phase.
//!
//! The rule: no side's data is replaced or deleted unless the other side provably has its history, or the operator has confirmed
//! the named loss. Code that replaces data takes a [`Permit`], and only [`permit`] makes one.

use proto::v1::{ImportPhase, StandbyPage, import_plan::Method};

use super::{
    history::{Position, ReplicationRole, Server, Source},
    notes::{Dirty, EarlierCopy, Note},
    refusal::{Loss, Refusal},
    statistics::Statistics,
    status::{Phase, Status, Way},
};

/// The right to replace the data of one side, once.
#[derive(Debug)]
pub struct Permit(());

fn permit(loss: Option<Loss>, is_confirmed: bool) -> Result<Permit, Refusal> {
    loss.filter(|_| !is_confirmed).map_or(Ok(Permit(())), |loss| Err(loss.into()))
}

fn names(servers: &[Server]) -> String {
    Vec::from_iter(servers.iter().map(|server| &*server.address)).join(", ")
}

fn loss_of_copy(status: &Status, servers: &[Server]) -> Option<Loss> {
    (!status.is_copy_of(servers)).then(|| Loss::Copy { origin: names(servers), keys: status.keys })
}

fn loss_of_keys(servers: &[Server]) -> Option<Loss> {
    let keys = servers.iter().map(|server| server.keys).sum();
    (keys > 0).then(|| Loss::Origin { origin: names(servers), keys })
}

fn loss_of_skipped(status: &Status) -> Option<Loss> {
    let skipped = [&status.notes.skipped_keys[..], &status.notes.skipped_names].concat();
    status.has_skipped().then(|| Loss::Skipped(skipped.join(", ")))
}

/// Decides whether a new full copy of these servers may replace the cluster's keys.
pub fn copy(status: &Status, servers: &[Server], is_confirmed: bool) -> Result<Permit, Refusal> {
    let loss = match status.phase() {
        Phase::Loading
            if status.notes.earlier_copy == EarlierCopy::Deleted && !status.is_copy_of(servers) =>
        {
            let theirs = servers.iter().map(|server| server.keys).sum();
            Some(match status.saved() {
                Some(saved) => Loss::SavedCopy { origin: names(servers), theirs, saved: saved.to_owned() },
                None => Loss::PartialCopy { origin: names(servers), theirs, ours: status.keys },
            })
        }
        Phase::Following if status.keys == 0 && !status.is_copy_of(servers) => {
            let keys = servers.iter().map(|server| server.keys).sum();
            (keys > 0).then(|| Loss::Deletions { origin: names(servers), keys })
        }
        _ if status.keys == 0 => None,
        // No client has seen an unfinished full copy, and none can.
        Phase::Loading if !status.has_whole_copy() => None,
        Phase::Loading | Phase::Following => loss_of_copy(status, servers),
        _ => return Err(occupied(status)),
    };
    permit(loss, is_confirmed)
}

/// Decides how a standby goes on, from the origin's answer to its position and its witness.
pub fn resume_standby(status: &Status, page: &StandbyPage) -> Result<Resume, Refusal> {
    let is_loading = status.access == ImportPhase::ImportLoading;
    let is_given_up =
        status.notes.witness.is_none() || is_loading && status.notes.earlier_copy != EarlierCopy::Deleted;
    let is_proven = page.cluster_id == status.notes.standby_of && page.has_witness();
    if is_proven && page.continues && !is_loading {
        return Ok(Resume::Continue);
    }
    permit((!is_proven).then_some(Loss::Standby(status.keys)), is_given_up).map(Resume::Refill)
}

/// Returns the reason why no import may begin in a cluster whose keys are its own.
pub fn occupied(status: &Status) -> Refusal {
    match status.phase() {
        Phase::None => Refusal::HasKeys(status.keys),
        Phase::Returned(_) => Refusal::HandedBack,
        _ => Refusal::CutOver,
    }
}

/// Returns the reason why a server cannot be imported while its `master` is this cluster.
pub fn own_replica(status: &Status, server: &Server, master: String) -> Refusal {
    let origin = server.address.clone();
    match status.phase() {
        Phase::Following
            if status.is_master_of(server)
                && status.has_all_of(server)
                && status.is_copy_of(std::slice::from_ref(server)) =>
        {
            Refusal::HalfCutOver(origin)
        }
        Phase::None | Phase::Loading | Phase::Following => Refusal::UnknownCutOver { origin, master },
        Phase::Finished(_) | Phase::Returning(_) | Phase::Returned(_) => Refusal::CutOver,
    }
}

/// Decides what becomes of the cluster's full copy when a permitted new one begins.
pub fn earlier_copy(
    status: &Status,
    servers: &[Server],
    method: Method,
    is_confirmed: bool,
) -> Result<EarlierCopy, Refusal> {
    let is_given_up = is_confirmed && status.notes.stopped && !status.is_copied() && !status.is_scan();
    Ok(match status.has_whole_copy() {
        _ if !status.is_unfinished() || !status.is_copy_of(servers) => EarlierCopy::None,
        false => status.notes.earlier_copy,
        true if status.keys == 0 => EarlierCopy::None,
        true if method == Method::Scan && status.access != ImportPhase::ImportLoading => {
            let cause = "a scan cannot write over a full copy that clients can read".to_owned();
            permit(Some(Loss::EarlyDeletion { cause, keys: status.keys }), is_confirmed)?;
            EarlierCopy::Deleted
        }
        // The files that were to replace it have not arrived, and may not fit into the spool.
        true if is_given_up => EarlierCopy::Deleted,
        true => EarlierCopy::Kept,
    })
}

/// Returns true if the cluster provably can do without a file that this attempt of this import has saved.
pub fn is_file_needless(status: &Status, import: u64, attempt: u64) -> bool {
    match status.phase() {
        _ if status.notes.first_attempt != import || status.attempt < attempt => false,
        Phase::None => false,
        // The present attempt may be about to delete the full copy that it has kept.
        Phase::Loading => status.has_whole_copy() && status.attempt > attempt,
        Phase::Following | Phase::Finished(_) | Phase::Returning(_) | Phase::Returned(_) => true,
    }
}

/// The means by which an origin can be kept from taking writes.
#[derive(Debug, Clone, Copy)]
pub struct Fence {
    pub can_be_replica: bool,
    /// The number of Sentinels that watch it, if it says so.
    pub sentinels: Option<u64>,
    /// True if the operator has confirmed that no application writes to it.
    pub has_no_writers: bool,
}

/// Decides by which way back the origin follows after `cutover`.
pub fn cut_over(status: &Status, servers: &[Server], fence: Fence) -> Result<Way, Refusal> {
    if let [server] = servers
        && let ReplicationRole::Replica { master, is_linked: false } = &server.role
        && status.is_copied()
        && !status.is_master_of(server)
    {
        return Err(Refusal::UnknownCutOver { origin: server.address.clone(), master: master.clone() });
    }
    let way = match status.phase() {
        Phase::None => return Err(Refusal::NoImport),
        Phase::Loading => return Err(Refusal::not_copied(status)),
        Phase::Returning(_) => return Err(Refusal::HalfReturned),
        Phase::Returned(_) => return Err(Refusal::HandedBack),
        Phase::Finished(Way::Client) => return Ok(Way::Client),
        Phase::Finished(Way::Replica) => Way::Replica,
        Phase::Following if let Some(loss) = loss_of_copy(status, servers) => return Err(loss.into()),
        Phase::Following if fence.can_be_replica => Way::Replica,
        Phase::Following if fence.has_no_writers => Way::Client,
        Phase::Following => return Err(Refusal::NoFence),
    };
    for server in servers.iter().filter(|server| !status.is_master_of(server)) {
        if let ReplicationRole::Replica { master, is_linked } = &server.role
            && (*is_linked || status.is_unfinished())
        {
            return Err(Refusal::Replica { origin: server.address.clone(), master: master.clone() });
        }
    }
    match fence.sentinels {
        Some(1..) => Err(Refusal::Sentinels),
        None if way == Way::Replica => Err(Refusal::UnknownSentinels),
        _ => Ok(way),
    }
}

/// The step that makes one side follow the other again.
#[derive(Debug)]
pub enum Resume {
    Continue,
    Refill(Permit),
}

/// Decides how a server becomes the cluster's replica after the cut-over.
pub fn resume_replica(status: &Status, server: &Server, is_confirmed: bool) -> Result<Resume, Refusal> {
    let is_admitted =
        status.has(&server.position) || status.notes.replaceable.as_ref() == Some(&server.position);
    if server.role != ReplicationRole::Master && is_admitted && !status.notes.stopped && !is_confirmed {
        return Ok(Resume::Continue);
    }
    let loss = loss_of_keys(std::slice::from_ref(server))
        .or_else(|| (server.libraries > 0).then(|| Loss::Libraries(server.address.clone())))
        .and_then(|loss| if status.has_all_of(server) { loss_of_skipped(status) } else { Some(loss) });
    permit(loss, is_confirmed).map(Resume::Refill)
}

/// Returns the note by which the origin gets a full copy when it asks with this position.
pub fn replica_refill(_: Permit, position: Position) -> Note {
    Note::Replaceable(Some(position))
}

/// Decides what the origin gets when it asks for the commands after a position, which the journal may no longer have.
pub fn admit_replica(status: &Status, position: &Position, is_kept: bool) -> Result<Resume, Refusal> {
    let (Phase::Finished(Way::Replica) | Phase::Returning(Way::Replica) | Phase::Returned(Way::Replica)) =
        status.phase()
    else {
        return Err(Refusal::NoWayBack);
    };
    let loss = match status.has(position) {
        true if is_kept => return Ok(Resume::Continue),
        true => loss_of_skipped(status),
        false => Some(Loss::Unseen),
    };
    permit(loss, status.notes.replaceable.as_ref() == Some(position)).map(Resume::Refill)
}

/// Returns the number of the writing commands that the servers have executed, if all count them.
pub fn writes(servers: &[Server]) -> Option<u64> {
    servers.iter().map(|server| server.writes).sum()
}

/// Returns the sums of the servers' statistics.
pub fn statistics(servers: &[Server]) -> Statistics {
    Statistics::total(servers.iter().map(|server| &server.statistics))
}

/// Returns the notes by which a way back by a client knows these servers, and the writes of other clients to them.
pub fn client_begins(servers: &[Server]) -> [Note; 6] {
    let known = |server: &Server| Some(server.process.clone()).filter(|process| !process.is_empty());
    let processes = servers.iter().map(known).collect::<Option<_>>().unwrap_or_default();
    [
        Note::Processes(processes),
        Note::Writes(writes(servers)),
        Note::Statistics(Some(statistics(servers))),
        Note::WasReset(false),
        Note::StrayWrites(0),
        evictions_begin(servers),
    ]
}

/// Returns the note from which the later evictions of these servers are counted.
pub fn evictions_begin(servers: &[Server]) -> Note {
    Note::Evicted(Some(servers.iter().map(|server| server.evicted).sum()))
}

/// Returns the number of the keys that the origin has evicted on a way back that is still open.
pub fn evictions(status: &Status, servers: &[Server]) -> u64 {
    let now: u64 = servers.iter().map(|server| server.evicted).sum();
    status.way_back().and(status.notes.evicted).map_or(0, |earlier| now.checked_sub(earlier).unwrap_or(now))
}

/// Returns the notes by which a way back by a client sends every key again.
pub fn client_refill(_: Permit, servers: &[Server]) -> Vec<Note> {
    client_begins(servers).into_iter().chain([Note::Dirty(Dirty::All)]).collect()
}

fn has_other_processes(status: &Status, servers: &[Server]) -> bool {
    let known = &status.notes.processes;
    !known.is_empty() && servers.iter().any(|server| !known.contains(&server.process))
}

fn restarted(status: &Status, servers: &[Server]) -> Vec<Server> {
    servers.iter().filter(|server| !status.notes.processes.contains(&server.process)).cloned().collect()
}

fn loss_after_restart(status: &Status, servers: &[Server]) -> Option<Loss> {
    let loss = loss_of_keys(servers)?;
    let restarted = restarted(status, servers);
    if restarted.len() == servers.len() {
        return Some(loss);
    }
    // Only the sum of all masters' writes is known, so the others are in doubt too.
    Some(Loss::Uncounted(format!("{} has restarted or is a new master", names(&restarted))))
}

fn was_reset(status: &Status, servers: &[Server]) -> bool {
    let earlier = status.notes.statistics.as_ref();
    status.notes.was_reset || earlier.is_some_and(|earlier| statistics(servers).were_reset_since(earlier))
}

/// Returns the note by which a reset of these servers' statistics is noticed, and stays so.
pub fn counted(status: &Status, servers: &[Server]) -> Note {
    if was_reset(status, servers) {
        Note::WasReset(true)
    } else {
        Note::Statistics(Some(statistics(servers)))
    }
}

fn has_no_other_writer(status: &Status, servers: &[Server]) -> bool {
    stray_writes(status, servers) == 0 && !was_reset(status, servers)
}

/// Returns the number of the writes that other clients have sent to the origin. `status` must be read after `servers`.
pub fn stray_writes(status: &Status, servers: &[Server]) -> u64 {
    let counts = writes(servers).zip(status.notes.writes).filter(|_| !has_other_processes(status, servers));
    status.notes.stray_writes + counts.map_or(0, |(all, known)| all.saturating_sub(known))
}

/// Decides whether a way back by a client may send every key again, which also deletes those that only the origin has.
pub fn refill_client(status: &Status, servers: &[Server], is_confirmed: bool) -> Result<Permit, Refusal> {
    let loss = match stray_writes(status, servers) {
        _ if status.way_back() != Some(Way::Client) => return Err(Refusal::NoWayBack),
        _ if has_other_processes(status, servers) => loss_after_restart(status, servers),
        0 if was_reset(status, servers) => {
            Some(Loss::Uncounted("the origin's statistics were reset".to_owned()))
        }
        0 if status.notes.processes.is_empty() || status.notes.writes.is_none() => loss_of_keys(servers),
        0 => None,
        count => Some(Loss::StrayWrites(count)),
    };
    permit(loss, is_confirmed)
}

/// Decides how a way back by a client goes on with these servers.
pub fn resume_client(status: &Status, servers: &[Server], is_confirmed: bool) -> Result<Resume, Refusal> {
    // The applications whose keys were left out still write to the origin.
    let is_undisturbed = has_no_other_writer(status, servers) || !status.notes.skipped_keys.is_empty();
    match status.way_back() {
        Some(Way::Client) if is_undisturbed && !is_confirmed && !has_other_processes(status, servers) => {
            Ok(Resume::Continue)
        }
        _ => refill_client(status, servers, is_confirmed).map(Resume::Refill),
    }
}

/// The step that `revert` takes next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Revert {
    /// The cluster refuses writes, and the origin catches up. Unless that `proves` it equal, every key is compared.
    HandOver {
        proves: bool,
    },
    Promote,
    /// The origin has restarted as a Redis replica without its history. It is promoted if every key is equal.
    CompareAndPromote,
    Done,
}

/// Decides the next step of `revert`.
pub fn revert(status: &Status, servers: &[Server]) -> Result<Revert, Refusal> {
    let notes = &status.notes;
    let process = notes.processes.first().cloned().unwrap_or_default();
    let returned = notes.returned_at.clone().map(|position| Source {
        process,
        written: Some(position.offset),
        position,
        ..Source::default()
    });
    let has_all = |server: &Server| returned.as_ref().is_none_or(|source| server.continues(source));
    let has_kept_keys = evictions(status, servers) == 0;
    match (status.phase(), servers) {
        (Phase::None | Phase::Loading | Phase::Following, _) => Err(Refusal::NoWayBack),
        (Phase::Finished(Way::Replica) | Phase::Returning(Way::Replica), [server])
            if matches!(resume_replica(status, server, false)?, Resume::Continue) =>
        {
            Ok(Revert::HandOver { proves: has_kept_keys })
        }
        (Phase::Finished(Way::Client) | Phase::Returning(Way::Client), _)
            if matches!(resume_client(status, servers, false)?, Resume::Continue) =>
        {
            let is_watched = !notes.processes.is_empty() && notes.writes.is_some();
            Ok(Revert::HandOver {
                proves: has_kept_keys && is_watched && has_no_other_writer(status, servers),
            })
        }
        (Phase::Finished(_) | Phase::Returning(_), _) => Err(Refusal::NotFollowing(names(servers))),
        (Phase::Returned(Way::Replica), [server]) if has_all(server) => match &server.role {
            ReplicationRole::Replica { master, .. } if !status.is_master_of(server) => {
                Err(Refusal::Replica { origin: server.address.clone(), master: master.clone() })
            }
            _ => Ok(Revert::Promote),
        },
        (Phase::Returned(Way::Replica), [server]) if status.is_master_of(server) => {
            Ok(Revert::CompareAndPromote)
        }
        (Phase::Returned(Way::Client), _) if !has_other_processes(status, servers) => Ok(Revert::Done),
        (Phase::Returned(Way::Client), _) => {
            Err(Refusal::ChangedSinceReturn(names(&restarted(status, servers))))
        }
        (Phase::Returned(Way::Replica), _) => Err(Refusal::ChangedSinceReturn(names(servers))),
    }
}

/// Returns the reason why the following side cannot catch up with the other without the operator.
pub fn divergence(status: &Status, servers: &[Server]) -> Option<Refusal> {
    match status.phase() {
        Phase::Loading | Phase::Following => copy(status, servers, false).err(),
        Phase::Finished(_) | Phase::Returning(_) => revert(status, servers).err(),
        Phase::Returned(Way::Replica) if servers.iter().any(|server| status.is_master_of(server)) => {
            Some(Refusal::NotPromoted(names(servers)))
        }
        Phase::Returned(_) => revert(status, servers).err(),
        Phase::None => None,
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn an_origin_that_does_not_count_its_writes_is_refilled_only_with_consent() {
        let mut status = Status { access: ImportPhase::ImportFinished, ..Status::default() };
        status.notes.cursor = Some(commands::StreamId::MIN);
        let servers = [Server { process: "a".into(), writes: None, keys: 3, ..Server::default() }];
        for note in client_begins(&servers) {
            status.notes.set(note);
        }
        assert_matches!(resume_client(&status, &servers, false), Ok(Resume::Continue));
        assert!(refill_client(&status, &servers, false).is_err());
        assert!(refill_client(&status, &servers, true).is_ok());
    }

    #[test]
    fn an_origin_that_has_evicted_keys_is_compared_in_full() {
        let mut status = Status { access: ImportPhase::ImportFinished, ..Status::default() };
        status.notes.cursor = Some(commands::StreamId::MIN);
        let mut servers = [Server { process: "a".into(), writes: Some(0), evicted: 5, ..Server::default() }];
        for note in client_begins(&servers) {
            status.notes.set(note);
        }
        assert_eq!(revert(&status, &servers), Ok(Revert::HandOver { proves: true }));
        servers[0].evicted += 1;
        assert_eq!(revert(&status, &servers), Ok(Revert::HandOver { proves: false }));
    }
}
