//! The reasons for which a step of an import is refused. Each names what is at stake, and the next step.

use super::status::Status;

/// The data that a step would destroy, and that the other side does not provably have.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Loss {
    #[error(
        "{origin} has restarted or is another server, and may lack writes that the cluster has, so a new full copy could lose \
         the cluster's {keys} keys: keep them with `miraft import close`, or delete them by repeating the import with --replace"
    )]
    Copy { origin: String, keys: u64 },
    #[error(
        "{origin} has restarted or is another server, so its {keys} keys may be deleted ones that have come back: keep the \
         cluster empty with `miraft import close`, or copy them by repeating the import with --replace"
    )]
    Deletions { origin: String, keys: u64 },
    #[error(
        "{origin} has restarted or is another server, and its {theirs} keys may lack earlier writes; the cluster was replacing \
         its copy, and has only {ours} keys of an incomplete one: restore the origin from a backup if it lacks data, and then \
         repeat the import with --replace"
    )]
    PartialCopy { origin: String, theirs: u64, ours: u64 },
    #[error(
        "{origin} has restarted or is another server, and its {theirs} keys may lack earlier writes; the cluster's full copy is \
         incomplete, but {saved}; or give that full copy up by repeating the import of the URL with --replace"
    )]
    SavedCopy { origin: String, theirs: u64, saved: String },
    #[error(
        "{cause}; the cluster keeps its full copy of {keys} keys, because deleting it before the new one is whole would \
         lose them if the origin failed: accept that by repeating the import with --replace, or end the import with \
         `miraft import close`"
    )]
    EarlyDeletion { cause: String, keys: u64 },
    #[error(
        "{origin} has restarted, was promoted or is another server (or the cluster runs on older disks), so its \
         {keys} keys may have writes that the cluster lacks, and a full copy would delete those: list them with \
         `miraft import compare`, and then give them up with `miraft import back --replace`"
    )]
    Origin { origin: String, keys: u64 },
    #[error(
        "{0} has restarted, was promoted or is another server, and a full copy would delete its function libraries: load those \
         that you need into the cluster, and then run `miraft import back --replace`"
    )]
    Libraries(String),
    #[error(
        "the origin asks for a full copy, which would delete any writes that only it has: run `miraft import back`, which \
         checks its data"
    )]
    Unseen,
    #[error(
        "the origin needs a full copy, which would delete the skipped data that only it has ({0}): save that, and then give \
         it up with `miraft import back --replace`"
    )]
    Skipped(String),
    #[error(
        "the origin has taken {0} writes since the cut-over, which the cluster lacks: stop its writers, list the keys with \
         `miraft import compare`, and then give those writes up with `miraft import back --replace`"
    )]
    StrayWrites(u64),
    #[error(
        "{0}, which may hide writes at the origin that the cluster lacks: list the keys with `miraft import compare`, and \
         then give up what only the origin has with `miraft import back --replace`"
    )]
    Uncounted(String),
    #[error(
        "the origin may lack writes that this cluster has, because it runs on older disks, is another cluster, or has not been \
         followed for a week: keep this cluster's {0} keys with `miraft standby promote`, or give them up with \
         `miraft standby follow URL --replace`"
    )]
    Standby(u64),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(transparent)]
    Unconfirmed(#[from] Loss),
    #[error("there is no import: begin one with `miraft import redis://HOST:PORT`")]
    NoImport,
    #[error("the cluster is a standby, which `miraft import` does not steer: see `miraft standby status`")]
    IsStandby,
    #[error(
        "the cluster has {0} keys, which the import would delete, and may have their only copy: use a cluster without \
         keys, or see what only this one has with `miraft import compare URL` before you delete any"
    )]
    HasKeys(u64),
    #[error(
        "the import has been cut over, and the cluster may have writes that the origin lacks: see `miraft import status`"
    )]
    CutOver,
    #[error("{0} is a Redis replica of this cluster already: finish with `miraft import cutover`")]
    HalfCutOver(String),
    #[error(
        "{origin} is a Redis replica of {master}, but the cluster knows of no cut-over, so the origin may have the newer data: if \
         that address is this cluster's, send the origin REPLICAOF NO ONE, remove any `replicaof` from its configuration, \
         and repeat `miraft import URL`; otherwise name that master"
    )]
    UnknownCutOver { origin: String, master: String },
    #[error("the import has not copied all keys yet: wait for it with `miraft import status`")]
    NotCopied,
    #[error("the import has not copied all keys, and `miraft import status` shows a problem: {0}")]
    CopyHindered(String),
    #[error("the cluster has handed back to the origin: end that with `miraft import close`")]
    HandedBack,
    #[error("a return has begun and not ended: repeat `miraft import revert`")]
    HalfReturned,
    #[error("no way back is open: see `miraft import status`")]
    NoWayBack,
    #[error("the origin cannot be kept from taking writes: stop its writers, and then add --writers-stopped")]
    NoFence,
    #[error(
        "{origin} is a Redis replica of {master}, which would go on taking writes that the cluster lacks: name that master, with a \
         login that it accepts"
    )]
    Replica { origin: String, master: String },
    #[error(
        "Sentinels watch the origin, and would promote one of its Redis replicas: send `SENTINEL REMOVE name` to each of them first"
    )]
    Sentinels,
    #[error(
        "the origin does not say whether Sentinels watch it, which would promote one of its Redis replicas: allow its user the \
         command PUBSUB"
    )]
    UnknownSentinels,
    #[error("{0} has not followed the cluster throughout, and may lack its writes: run `miraft import back`")]
    NotFollowing(String),
    #[error(
        "{0} has restarted since the return or is another server, and may lack writes that the cluster still has: list them \
         with `miraft import compare`, and use the cluster again with `miraft import close`"
    )]
    ChangedSinceReturn(String),
    #[error("neither side takes writes, because {0} is still a Redis replica: repeat `miraft import revert`")]
    NotPromoted(String),
}

impl Refusal {
    /// Returns the refusal of a step that needs a full copy. It advises waiting only while the full copy goes on.
    pub fn not_copied(status: &Status) -> Self {
        status.problem().map_or(Self::NotCopied, |problem| Self::CopyHindered(problem.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use proto::v1::ImportPhase;

    use super::*;
    use crate::live::machine::{Server, rules};

    #[test]
    fn only_the_master_that_has_restarted_since_the_return_is_named() {
        let mut status = Status { access: ImportPhase::ImportReturning, ..Status::default() };
        status.notes.returned = true;
        status.notes.cursor = Some(commands::StreamId::MIN);
        status.notes.processes = vec!["a".into(), "b".into()];
        let servers =
            ["a", "c"].map(|it| Server { address: it.into(), process: it.into(), ..Server::default() });
        assert_eq!(rules::revert(&status, &servers), Err(Refusal::ChangedSinceReturn("c".into())));
    }
}
