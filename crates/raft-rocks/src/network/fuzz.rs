//! Fuzzes the decoders of Raft messages.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft::raft::{AppendError, TransferLeaderError, TransferLeaderRequest, VoteRequest, VoteResponse};
use test_kit::fuzzer::{Fuzzer, allocator::Watched, concat, part};

use super::codec::*;
use crate::types::{
    Entry, EntryPayload, LogId, Member, Membership, Payload, SnapshotMeta, StoredMembership, Vote,
    committed_leader_id,
};

#[global_allocator]
static ALLOCATOR: Watched = Watched;

fn messages() -> Vec<Bytes> {
    let vote = Vote::new_committed(3, 1);
    let id = |index| LogId::new(committed_leader_id(3, 1), index);
    let nodes: BTreeMap<_, _> = (1..=3).map(|id| (id, Member { store: id, addr: "h:1".into() })).collect();
    let membership = Membership::new(vec![BTreeSet::from([1, 2]), BTreeSet::from([2, 3])], nodes).unwrap();
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Normal(Payload("effects".into())),
        EntryPayload::Membership(membership.clone()),
    ];
    let entries = (8..).zip(payloads).map(|(index, payload)| Entry { log_id: id(index), payload }).collect();
    let last_membership = StoredMembership::new(Some(id(2)), membership);
    vec![
        put_append(&Append { vote, prev_log_id: Some(id(7)), entries, leader_commit: Some(id(6)) }),
        put_append(&Append { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None }),
        put_append_result(&Ok(Some(id(7)))),
        put_append_result(&Err(AppendError::HigherVote(vote))),
        put_vote_request(&VoteRequest::new(vote, Some(id(7)))),
        put_vote_response(&VoteResponse::new(vote, None, true)),
        put_transfer(&TransferLeaderRequest::new(vote, 2, Some(id(7)))),
        put_transfer_response(&Err(TransferLeaderError::VoteChanged { expected: vote, actual: vote })),
        put_snapshot_header(&vote, &SnapshotMeta { last_log_id: Some(id(7)), last_membership }),
        put_snapshot_vote(&vote),
    ]
}

/// Returns true if `get` decodes `bytes`, and checks that the message then survives a round trip.
fn decodes<T>(bytes: &Bytes, get: fn(Bytes) -> Result<T, Malformed>, put: impl Fn(&T) -> Bytes) -> bool {
    let Ok(message) = get(bytes.clone()) else { return false };
    let encoded = put(&message);
    // JSON has many spellings of one value; the binary fields have one.
    assert!(bytes.contains(&b'[') || encoded == bytes);
    assert_eq!(put(&get(encoded.clone()).unwrap()), encoded);
    true
}

#[test]
fn fuzz_raft_messages() {
    let samples =
        messages().iter().map(|bytes| bytes.chunks(32).map(|chunk| part('r', chunk)).collect()).collect();
    let dictionary: &[&[u8]] = &[b"\0", b"\x01", b"\x02", b"null", b"[]", b"{}", b",", b"\""];
    Fuzzer { samples, dictionary, cases: 10_000, bytes_max: 2000 }.run(|parts| {
        let bytes = &Bytes::from(concat(parts));
        decodes(bytes, get_append, put_append)
            | decodes(bytes, get_append_result, put_append_result)
            | decodes(bytes, get_vote_request, put_vote_request)
            | decodes(bytes, get_vote_response, put_vote_response)
            | decodes(bytes, get_transfer, put_transfer)
            | decodes(bytes, get_transfer_response, put_transfer_response)
            | decodes(bytes, get_snapshot_header, |(vote, meta)| put_snapshot_header(vote, meta))
            | decodes(bytes, get_snapshot_vote, put_snapshot_vote)
    });
}
