//! Measures the CPU time that one Raft entry costs across its three replicas. All replicas run in this
//! process over loopback, with one entry in flight per group. Prints a table that includes a baseline without
//! Raft.
#![allow(unsafe_code)]

#[path = "../tests/common/mod.rs"]
mod common;

use std::{
    fs::File,
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    os::unix::fs::FileExt,
    time::{Duration, Instant},
};

use bytes::Bytes;
use common::{
    MemoryMachine,
    cluster::{Cluster, Node, until},
};
use raft_rocks::*;
use test_kit::TIMEOUT;

/// The allocator, which is the same as in the servers.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The payload size of one entry in bytes, which corresponds to 50 commands of 120 bytes.
const PAYLOAD_BYTES: usize = 50 * 120;
/// The size of the log's entry cache. It fills during warm-up, so that its memory is reused as in a
/// long-running node.
const CACHE_BYTES: usize = 1 << 20;
const WARM_UP: u64 = 480;
const ENTRIES: u64 = 4800;
/// The size in bytes of a follower's acknowledgement, including its framing.
const ANSWER_BYTES: usize = 60;

/// Returns the user and system CPU time that this process has used.
fn cpu() -> Duration {
    // SAFETY: all-zero is a valid value of this plain C struct.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is to a live, writable struct of the type the call fills.
    let code = unsafe { libc::getrusage(libc::RUSAGE_SELF, &mut usage) };
    assert_eq!(code, 0, "getrusage");
    let time = |t: libc::timeval| Duration::new(t.tv_sec as u64, t.tv_usec as u32 * 1000);
    time(usage.ru_utime) + time(usage.ru_stime)
}

/// Writes `entries` entries, divided among the groups, with one entry in flight per group.
async fn write(rafts: Vec<Raft<MemoryMachine>>, entries: u64) {
    let each = entries / rafts.len() as u64;
    let payload = Bytes::from(vec![7; PAYLOAD_BYTES]);
    let writers = rafts.into_iter().map(|raft| {
        let payload = payload.clone();
        tokio::spawn(async move {
            for _ in 0..each {
                raft.client_write(Payload(payload.clone())).await.expect("written");
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await.expect("written");
    }
}

/// Retries a write until it succeeds, because a new leader refuses writes until its followers have replied.
async fn first_write(raft: &Raft<MemoryMachine>) {
    let deadline = Instant::now() + TIMEOUT;
    while let Err(error) = raft.client_write(Payload(Bytes::from_static(b"first"))).await {
        assert!(Instant::now() < deadline, "{error}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn measure(durability: Durability, groups: u64) {
    let options = LogOptions { durability, cache_bytes: CACHE_BYTES, ..LogOptions::default() };
    let cluster = Cluster::start_with(3, groups, options).await;
    cluster.nodes.iter().flat_map(Node::machines).for_each(MemoryMachine::forget);
    let leader = &cluster.nodes[0];
    let rafts: Vec<_> = leader.rafts().cloned().collect();
    let leads = |raft: &Raft<MemoryMachine>| metrics(raft).current_leader == Some(leader.id);
    until("one leader of all groups", || rafts.iter().all(leads).then_some(())).await;
    for raft in &rafts {
        first_write(raft).await;
    }
    leader.spawn(write(rafts.clone(), WARM_UP)).await.expect("warm");
    let cpu_before = cpu();
    let begin = Instant::now();
    leader.spawn(write(rafts, ENTRIES)).await.expect("measured");
    print(durability, &groups.to_string(), cpu() - cpu_before, begin.elapsed() * groups as u32);
}

fn print(durability: Durability, groups: &str, cpu: Duration, elapsed: Duration) {
    let [cpu, latency] = [cpu, elapsed].map(|time| time.as_secs_f64() * 1e6 / ENTRIES as f64);
    println!("| {durability:?} | {groups} | {cpu:.1} | {latency:.1} |");
}

/// Measures the baseline without Raft: two follower threads with blocking sockets receive each entry, write
/// and sync it, and reply.
fn measure_floor(durability: Durability) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bound");
    let address = listener.local_addr().expect("address");
    let mut followers = [(); 2].map(|()| {
        let far = TcpStream::connect(address).expect("connected");
        let (near, _) = listener.accept().expect("accepted");
        std::thread::spawn(move || follow(far, durability));
        near.set_nodelay(true).expect("set");
        near
    });
    let mut replicate = || {
        followers.iter_mut().for_each(|stream| stream.write_all(&[7; PAYLOAD_BYTES]).expect("sent"));
        followers.iter_mut().for_each(|stream| stream.read_exact(&mut [0; ANSWER_BYTES]).expect("answered"));
    };
    (0..WARM_UP).for_each(|_| replicate());
    let cpu_before = cpu();
    let begin = Instant::now();
    (0..ENTRIES).for_each(|_| replicate());
    print(durability, "without Raft", cpu() - cpu_before, begin.elapsed());
}

/// Plays a baseline follower: writes, syncs and acknowledges entries until the leader disconnects.
fn follow(mut leader: TcpStream, durability: Durability) {
    leader.set_nodelay(true).expect("set");
    let mut entry = [0; PAYLOAD_BYTES];
    let log: File = tempfile::tempfile().expect("temporary file");
    // Fill the file first, so that later writes change no file system metadata.
    (0..WARM_UP + ENTRIES).for_each(|_| (&log).write_all(&entry).expect("filled"));
    log.sync_all().expect("synced");
    let mut end = 0;
    while leader.read_exact(&mut entry).is_ok() {
        log.write_all_at(&entry, end).expect("written");
        end += entry.len() as u64;
        if durability == Durability::Fsync {
            log.sync_data().expect("synced");
        }
        leader.write_all(&[0; ANSWER_BYTES]).expect("answered");
    }
}

fn main() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    println!("{ENTRIES} entries of {PAYLOAD_BYTES} bytes, 3 replicas, one in flight for each group");
    println!("| durability | groups led by one node | CPU µs per entry | latency µs |");
    println!("|---|---|---|---|");
    runtime.block_on(async {
        for durability in [Durability::Os, Durability::Fsync] {
            measure_floor(durability);
            for groups in [1, 3, 16] {
                measure(durability, groups).await;
            }
        }
    });
}
