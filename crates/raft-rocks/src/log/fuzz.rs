//! Fuzzes log records, and the recovery from segments of them.
//!
//! A part of kind `h` is a record that gets its length and checksum, and one of kind `r` is written as it is. A new
//! segment begins after each seal.

use std::{io, sync::Arc};

use openraft::{RaftLogReader as _, storage::RaftLogStorage as _};
use test_kit::fuzzer::{Fuzzer, Part, part};
use topology::GroupId;

use super::{
    Disk as _, InlineExecutor, LogOptions, LogStore, SimDisk,
    record::{self, HEADER_BYTES, Header, Kind},
    recovery::FORMAT,
    segments::file_name,
    store::SEGMENT_BYTES_MIN,
};

const SALT: u64 = 0x0123_4567_89ab_cdef;

fn encoded(kind: Kind, group: GroupId, index: u64, payload: &[u8]) -> Vec<u8> {
    let header = Header { term: 1, node: 1, index, ..Header::new(kind, group) };
    let mut bytes = Vec::new();
    record::encode(&mut bytes, SALT, &header, payload);
    bytes
}

fn samples() -> Vec<Vec<Part>> {
    let record = |kind, group, index, payload: &[u8]| {
        part('h', &encoded(kind, group, index, payload)[..HEADER_BYTES + payload.len()])
    };
    let members = br#"{"configs":[[1]],"nodes":{"1":{"store":1,"addr":"h:1"}}}"#;
    let start = [
        record(Kind::Vote, GroupId(1), 0, b""),
        record(Kind::Membership, GroupId(1), 0, members),
        record(Kind::Blank, GroupId(1), 1, b""),
        record(Kind::Normal, GroupId(1), 2, b"effects"),
        record(Kind::Normal, GroupId(2), 5, b"of another group"),
        record(Kind::Committed, GroupId(1), 2, b""),
    ];
    let changed = [
        record(Kind::Seal, GroupId(0), 0, b""),
        record(Kind::LeaderVote, GroupId(1), 0, b""),
        record(Kind::Truncate, GroupId(1), 1, b""),
        record(Kind::Normal, GroupId(1), 2, b"again"),
        record(Kind::Purge, GroupId(1), 1, b""),
        record(Kind::TruncateAll, GroupId(2), 0, b""),
        record(Kind::Removed, GroupId(2), 0, b""),
    ];
    let torn = [
        part('r', encoded(Kind::Normal, GroupId(1), 3, b"whole")),
        part('r', &encoded(Kind::Normal, GroupId(1), 4, b"torn")[..50]),
    ];
    vec![[&start[..], &changed].concat(), [&start[..], &torn].concat()]
}

fn disk_of(parts: &[Part]) -> SimDisk {
    let begin = |number: usize| {
        let header = Header {
            term: FORMAT,
            node: SALT,
            index: number as u64,
            ..Header::new(Kind::Segment, GroupId(0))
        };
        let mut bytes = Vec::new();
        record::encode(&mut bytes, SALT, &header, &[]);
        bytes
    };
    let mut segments = vec![begin(1)];
    for (kind, bytes) in parts {
        let segment = segments.last_mut().unwrap();
        match bytes.first_chunk().and_then(|head| record::parse(head, SALT)).filter(|_| *kind == 'h') {
            Some(header) => {
                record::encode(segment, SALT, &header, &bytes[HEADER_BYTES..]);
                if header.kind == Kind::Seal {
                    segments.push(begin(segments.len() + 1));
                }
            }
            None => segment.extend(bytes),
        }
    }
    let disk = SimDisk::default();
    for (number, bytes) in (1..).zip(segments) {
        disk.create(&file_name(number), SEGMENT_BYTES_MIN).unwrap().write_at(0, &bytes).unwrap();
    }
    disk
}

/// Opens the log, and returns a description of each group that has a vote or an entry.
async fn contents(disk: &SimDisk) -> io::Result<Vec<String>> {
    let options = LogOptions { segment_bytes: SEGMENT_BYTES_MIN, ..LogOptions::default() };
    let store = LogStore::open_on(Arc::new(disk.clone()), options, InlineExecutor::immediate())?;
    let mut groups = Vec::new();
    for group in store.recovered_groups() {
        let mut log = store.group(group);
        let vote = log.read_vote().await?;
        let state = log.get_log_state().await?;
        let entries = log.try_get_log_entries(..).await.ok();
        assert!(log.read_committed().await? <= state.last_log_id);
        assert!(
            entries.iter().all(|entries| entries.is_sorted_by(|a, b| a.log_id.index + 1 == b.log_id.index))
        );
        groups.extend(log.has_history().then(|| format!("{group} {vote:?} {state:?} {entries:?}")));
    }
    Ok(groups)
}

#[test]
fn a_purge_of_an_earlier_term_frees_no_live_entry() {
    let header = Header { index: 9, ..Header::new(Kind::Purge, GroupId(1)) };
    let mut stale = Vec::new();
    record::encode(&mut stale, SALT, &header, b"");
    let disk = disk_of(&[&samples()[0][..], &[part('h', stale)]].concat());
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let first = runtime.block_on(contents(&disk)).unwrap();
    assert!(first[0].ends_with("])") && !first[0].ends_with("([])"), "{first:?}");
    assert_eq!(runtime.block_on(contents(&disk)).unwrap(), first);
}

#[test]
fn fuzz_log_segments() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let dictionary: &[&[u8]] = &[b"\0", b"\0\0\0\0\0\0\0\0", b"[]", b"null"];
    Fuzzer { samples: samples(), dictionary, cases: 2000, bytes_max: 8000 }.run(|parts| {
        let disk = disk_of(parts);
        let Ok(first) = runtime.block_on(contents(&disk)) else { return false };
        // Opening repairs a torn tail and frees segments, which must lose nothing.
        assert_eq!(runtime.block_on(contents(&disk)).unwrap(), first);
        true
    });
}
