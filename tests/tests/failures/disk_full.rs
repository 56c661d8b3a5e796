//! Tests full and failing disks, using file systems of a few megabytes.

use std::time::Duration;

use local_cluster::{Config, MemberId, Role};
use miraft_tests::{
    cluster::{TestCluster, separate},
    disk::Disk,
    keys::Keys,
    resp::{Connection, Value},
    wait,
};
use test_kit::TIMEOUT;

const DISK_BYTES: u64 = 160 << 20;
const RESERVE_BYTES: u64 = 48 << 20;
const VALUE_BYTES: usize = 256 << 10;
/// A number of writes that exceeds the capacity of a test disk.
const WRITES_MAX: usize = 2 * (DISK_BYTES as usize / VALUE_BYTES);

/// Configures the storage nodes to use these disks, with file sizes small enough to fit.
fn on(disks: &[Disk], config: Config) -> Config {
    for (number, disk) in (1..).zip(disks) {
        disk.give_to(MemberId::storage(number), &config);
    }
    config
        .option(Role::Storage, "disk_reserve_bytes", RESERVE_BYTES)
        .option(Role::Storage, "log_segment_bytes", 4 << 20)
        .option(Role::Storage, "checkpoint_log_bytes", 8 << 20)
        .option(Role::Storage, "log_keep_entries", 10)
        .option(Role::Storage, "memtable_bytes", 4 << 20)
}

fn value(number: usize) -> Vec<u8> {
    let mut bytes = format!("{number:010}").into_bytes();
    // Use pseudo-random bytes, which do not compress.
    let mut state = number as u64 + 1;
    while bytes.len() < VALUE_BYTES {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        bytes.extend_from_slice(&state.to_be_bytes());
    }
    bytes
}

/// Writes keys numbered from `first` until a write is refused, and returns the number of acknowledged writes
/// and the error. Each command is `words` followed by a key and a value.
async fn fill(connection: &mut Connection, words: &[&str], first: usize) -> (usize, String) {
    for number in first..WRITES_MAX {
        let (key, value) = (format!("full:{number}"), value(number));
        let words = words.iter().map(|word| word.as_bytes());
        match connection.call(words.chain([key.as_bytes(), &value])).await.unwrap() {
            Value::Status(ok) if ok == "OK" => {}
            refused => return (number, refused.to_string()),
        }
    }
    panic!("{WRITES_MAX} writes fitted on a disk half that size");
}

async fn assert_readable(connection: &mut Connection, count: usize) {
    for number in 0..count {
        let reply = connection.call(["GET", &format!("full:{number}")]).await.unwrap();
        let is_same = reply.bytes() == Some(value(number).as_slice());
        let shown = reply.to_string();
        assert!(is_same, "full:{number}: {}", shown.get(..200).unwrap_or(&shown));
    }
}

/// A cluster whose disks are all full refuses writes but still serves reads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disks_refuse_writes_and_serve_reads() {
    let disks: Vec<Disk> = (0..3).map_while(|_| Disk::in_memory(DISK_BYTES)).collect();
    if disks.len() < 3 {
        return;
    }
    let mut cluster = TestCluster::start_for_faults(|config| on(&disks, separate(config))).await;
    let mut connection = cluster.connect().await;
    let (acknowledged, error) = fill(&mut connection, &["SET"], 0).await;
    eprintln!("refused after {acknowledged} writes: {error}");
    assert_eq!(
        error,
        "-MISCONF The disk of the leader of this key's group is nearly full: writes that need room are refused"
    );
    assert!(acknowledged > 20, "{acknowledged} writes fitted");
    // Scripts can write as long as any space is left.
    let eval = ["EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", "1"];
    let (acknowledged, error) = fill(&mut connection, &eval, acknowledged).await;
    assert!(error.starts_with("-MISCONF "), "{error}");

    assert_readable(&mut connection, acknowledged).await;
    for member in 1..=3 {
        assert!(cluster.pid(MemberId::storage(member)).is_some());
    }
    assert_eq!(cluster.take_dead(), Vec::new(), "nobody dies of a full disk");

    // Enlarge the disks, as an operator would.
    disks.iter().for_each(|disk| disk.resize(4 * DISK_BYTES));
    let address = cluster.plain();
    wait::until("writes are accepted again", Duration::from_secs(20), || async {
        let reply = Connection::open(&address).await?.run("SET full:after 1").await?;
        anyhow::ensure!(reply.to_string() == "OK", "{reply}");
        anyhow::Ok(())
    })
    .await;
    assert_readable(&mut connection, acknowledged).await;
    let members: Vec<MemberId> = (1..=3).map(MemberId::storage).collect();
    for &member in &members {
        cluster.kill(member).unwrap();
    }
    for member in members {
        cluster.restart(member).unwrap();
    }
    cluster.wait_ready(|_| ()).await.unwrap();
    assert_readable(&mut connection, acknowledged).await;
}

/// Writes keys, waits until a storage node other than `unfit` leads, and writes again.
async fn assert_led_by_others(cluster: &TestCluster, unfit: MemberId, keys: &mut Keys) {
    keys.write(&cluster.plain()).await;
    wait::until("a node with a good disk leads", TIMEOUT, async || {
        let leader = cluster.a_leader().await;
        anyhow::ensure!(leader != unfit, "{leader} still leads");
        anyhow::Ok(())
    })
    .await;
    for _ in 0..10 {
        keys.write(&cluster.plain()).await;
    }
    assert_ne!(cluster.a_leader().await, unfit);
    keys.assert_there(&cluster.plain()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_is_full_lets_another_lead() {
    let disks: Vec<Disk> = (0..3).map_while(|_| Disk::in_memory(DISK_BYTES)).collect();
    if disks.len() < 3 {
        return;
    }
    let mut cluster = TestCluster::start_separate(|config| on(&disks, config)).await;
    let mut keys = Keys::default();
    keys.write(&cluster.plain()).await;
    let leader = cluster.a_leader().await;
    let disk = &disks[leader.number as usize - 1];
    disk.resize(disk.used_bytes() + (1 << 20));
    // No write fails while the leader notices its full disk and hands over.
    let mut connection = cluster.connect().await;
    wait::until_true("another node leads", TIMEOUT, async || {
        assert_eq!(connection.run("SET meanwhile 1").await.unwrap().to_string(), "OK");
        cluster.a_leader().await != leader
    })
    .await;
    assert_led_by_others(&cluster, leader, &mut keys).await;
    assert_eq!(cluster.take_dead(), Vec::new(), "it only follows");
    disk.resize(DISK_BYTES);
    cluster.wait_replicated(TIMEOUT).await;

    // A leader that has some space left also hands over, once a write does not fit.
    let leader = cluster.a_leader().await;
    let disk = &disks[leader.number as usize - 1];
    disk.resize(disk.used_bytes() + RESERVE_BYTES + (4 << 20));
    let large = value(0).repeat(12);
    wait::until_true("another node leads", TIMEOUT, async || {
        let reply = connection.call([&b"SET"[..], b"large", &large]).await.unwrap();
        assert_eq!(reply.to_string(), "OK");
        cluster.a_leader().await != leader
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_is_read_only_lets_another_lead() {
    let disks: Vec<Disk> = (0..3).map_while(|_| Disk::in_file(DISK_BYTES)).collect();
    if disks.len() < 3 {
        return;
    }
    let mut cluster = TestCluster::start_separate(|config| on(&disks, config)).await;
    let mut keys = Keys::default();
    keys.write(&cluster.plain()).await;
    let leader = cluster.a_leader().await;
    let disk = &disks[leader.number as usize - 1];
    disk.fail();
    assert_led_by_others(&cluster, leader, &mut keys).await;
    // Restarting the node on the failed disk must not disturb the cluster either.
    if cluster.take_dead().is_empty() {
        cluster.kill(leader).unwrap();
    }
    cluster.restart(leader).unwrap();
    assert_led_by_others(&cluster, leader, &mut keys).await;
    if cluster.take_dead().is_empty() {
        cluster.kill(leader).unwrap();
    }
    disk.repair().await;
    cluster.restart(leader).unwrap();
    cluster.wait_replicated(TIMEOUT).await;
}
