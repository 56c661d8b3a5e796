//! Sends the frozen state of one group as pieces of an RDB file. Everything here blocks its thread.

use datatypes::Kv as _;
use datatypes::rdb::export::{Digest, Exporter, Piece, Survey, Version};
use proto::v1::{
    ExportNamespace, ExportReply, ExportSignal, ExportSurvey, KeyDigests, export_reply::Answer,
    export_request::Step, key_digests::Database,
};
use tonic::Status;
use topology::SlotSet;

use super::out_of_order;
use crate::group::journal::{HEAD_KEY, Head};
use crate::{
    backup::Replies,
    transfer::closed::{Closed, ClosedGroup},
};

/// Executes a step on a group as of `time_ms`, sends the pieces that it asks for, and returns its last answer.
pub fn answer(
    group: ClosedGroup<'_>,
    time_ms: u64,
    step: &Step,
    replies: &Replies,
) -> Result<Answer, Status> {
    let store = Closed { groups: &[group], is_stopped: &|| replies.is_closed() };
    let version = |number| Version::of(number).ok_or_else(|| Status::unimplemented("unknown RDB version"));
    let send = &mut |piece| send(replies, piece);
    let copied = |()| Answer::Copied(ExportSignal {});
    let head = { store }.get(HEAD_KEY).and_then(|stored| Head::of(stored.as_deref()));
    let replication = head.ok().and_then(|head| head.end());
    let surveyed = |Survey { libraries_version, libraries, indexes_version, indexes, needs }| {
        Answer::Survey(ExportSurvey {
            libraries_version,
            libraries,
            has_field_expiry: needs.field_expiry,
            has_arrays: needs.arrays,
            has_recent_streams: needs.recent_streams,
            has_vector_sets: needs.vector_sets,
            indexes_version,
            indexes,
            replication,
        })
    };
    let answer = match *step {
        Step::Survey(searches) => store.survey(time_ms, searches).map(surveyed),
        Step::CopyKeys(number) => store.exporter(time_ms).keys(version(number)?, send).map(copied),
        Step::CopySlots(ref wanted) => {
            let all = store.exporter(time_ms);
            let slots = all.slots.intersection(&SlotSet::from_bytes(&wanted.slots));
            Exporter { slots: &slots, ..all }.keys(version(wanted.version)?, send).map(copied)
        }
        Step::CopyNamespaces(number) => {
            store.exporter(time_ms).namespaces(version(number)?, send).map(copied)
        }
        Step::Digest(_) => store.exporter(time_ms).digests().map(|digests| {
            let database = |Digest { db, keys, sum }| Database { number: db.into(), keys, sum };
            Answer::Digests(KeyDigests { databases: digests.into_iter().map(database).collect() })
        }),
        _ => return Err(out_of_order()),
    };
    answer.map_err(|error| Status::internal(error.to_string()))
}

/// Sends a piece, and waits while the proxy is behind. If the stream has ended, the next read fails.
fn send(replies: &Replies, piece: Piece) {
    let answer = match piece {
        Piece::Bytes(bytes) => Answer::Bytes(bytes),
        Piece::Namespace { db, name, fields } => {
            Answer::Namespace(ExportNamespace { db: db.into(), name, fields })
        }
    };
    let _ = replies.blocking_send(Ok(ExportReply { answer: Some(answer) }));
}
