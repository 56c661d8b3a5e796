//! The calls to meta nodes that store, follow and search the trail.

use std::{io, path::Path, time::Duration};

use daemon::{
    env::Env,
    grpc,
    meta_client::{MetaChannel, MetaClient},
};
use futures::{FutureExt as _, StreamExt as _, future::join_all, stream::FuturesUnordered};
use proto::v1::{AuditPositions, AuditRecords, audit_client::AuditClient};
use serde::Serialize;
use tokio::time::timeout;
use tonic::{Response, Status};

use crate::{DIRECTORY, Positions, Query, Record, Trail, query::keep_newest};

/// The time that one meta node gets to store records, and to read them.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The time after which records also go to the next meta node.
const NEXT_AFTER: Duration = Duration::from_millis(300);

/// The result of a search on all meta nodes.
#[derive(Debug, Default, Serialize)]
pub struct Found {
    /// The matching records, the oldest first.
    pub records: Vec<Record>,
    /// The newest record of each class that tells of dropped ones.
    pub dropped: Vec<Record>,
    /// The address of each meta node that has not answered, and the cause.
    pub unanswered: Vec<(String, String)>,
}

/// Calls one meta node. The error is the end of a sentence.
async fn call<T, F: Future<Output = Result<Response<T>, Status>>>(
    meta: &MetaClient,
    address: &str,
    limit: Duration,
    call: impl FnOnce(AuditClient<MetaChannel>) -> F,
) -> Result<T, String> {
    let cause = |status: Status| grpc::cause_of(&status);
    let client = AuditClient::new(meta.channel_to(address).map_err(cause)?);
    let called = timeout(limit, call(client.max_decoding_message_size(grpc::MESSAGE_BYTES_MAX))).await;
    called.map_err(|_| "no answer")?.map(Response::into_inner).map_err(cause)
}

fn parsed(lines: &[String]) -> impl Iterator<Item = Record> {
    lines.iter().filter_map(|line| Record::parse(line))
}

/// Gives records ids that ascend, so that those of one millisecond keep their order.
pub(crate) fn give_ids(env: &Env, records: &mut [Record]) {
    let time_us = env.clock.now_us();
    let random = env.entropy.next_u64() as u32;
    for (at, record) in records.iter_mut().enumerate() {
        record.id = format!("{time_us:014x}{random:08x}{at:04x}");
    }
}

/// Stores one record of a process that has no [`Recorder`](crate::Recorder).
pub async fn append(env: &Env, meta: &MetaClient, record: Record) -> Result<(), String> {
    let mut records = [record.bounded()];
    give_ids(env, &mut records);
    append_from(meta, &mut 0, &records).await
}

/// Stores one record in the directory of a stopped meta node, which applies its limit of size later.
pub fn append_offline(env: &Env, data_dir: &Path, record: Record) -> io::Result<()> {
    let mut records = vec![record.bounded()];
    give_ids(env, &mut records);
    let mut trail = Trail::open(data_dir.join(DIRECTORY), u64::MAX, env.entropy.next_u64())?;
    trail.append(records, env.clock.now_ms()).map(drop)
}

/// Tries each meta node once, from the one at position `first` on, until a majority has the records. A silent node holds up the
/// next only briefly. Succeeds if any node has them in the end, and leaves its position in `first`.
pub(crate) async fn append_from(
    meta: &MetaClient,
    first: &mut usize,
    records: &[Record],
) -> Result<(), String> {
    let addresses = meta.addresses();
    let lines = Vec::from_iter(records.iter().map(Record::line));
    let append_at = |at: usize| {
        let request = AuditRecords { lines: lines.clone() };
        let append = |mut client: AuditClient<_>| async move { client.append(request).await };
        call(meta, &addresses[at], APPEND_TIMEOUT, append).map(move |receipt| (at, receipt))
    };
    let mut untried = (*first..*first + addresses.len()).map(|at| at % addresses.len());
    let mut calls = FuturesUnordered::new();
    let mut causes = Vec::new();
    let mut is_stored = false;
    loop {
        calls.extend(untried.next().map(append_at));
        match timeout(NEXT_AFTER, calls.next()).await {
            Err(_) => {}
            Ok(None) => return if is_stored { Ok(()) } else { Err(causes.join("; ")) },
            Ok(Some((at, Err(cause)))) => causes.push(format!("{}: {cause}", addresses[at])),
            Ok(Some((at, Ok(receipt)))) => {
                (*first, is_stored) = (at, true);
                if !receipt.lacks_majority {
                    return Ok(());
                }
            }
        }
    }
}

/// Returns some of the records that one meta node has after these positions.
pub async fn read(meta: &MetaClient, address: &str, after: &Positions) -> Result<Vec<Record>, String> {
    let request = AuditPositions { numbers: after.clone().into_iter().collect() };
    let read = |mut client: AuditClient<_>| async move { client.read(request).await };
    Ok(parsed(&call(meta, address, READ_TIMEOUT, read).await?.lines).collect())
}

/// Searches the trails of these meta nodes, because one that was down may lack the latest records.
pub async fn search(meta: &MetaClient, addresses: &[String], query: &Query) -> Found {
    let searches = addresses.iter().map(|address| {
        let query = query.clone();
        call(meta, address, READ_TIMEOUT, |mut client| async move { client.search(query).await })
    });
    let mut found = Found::default();
    for (address, answer) in addresses.iter().zip(join_all(searches).await) {
        match answer {
            Ok(matches) => {
                found.records.extend(parsed(&matches.lines));
                found.dropped.extend(parsed(&matches.dropped));
            }
            Err(cause) => found.unanswered.push((address.clone(), cause)),
        }
    }
    keep_newest(&mut found.records, query);
    found.dropped.sort_by_key(|record| (record.class, std::cmp::Reverse(record.time_ms)));
    found.dropped.dedup_by_key(|record| record.class);
    found
}
