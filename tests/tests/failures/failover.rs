//! Kills, freezes and wipes real server processes under load.
//!
//! Every history is checked for linearizability, and every counter for its exact total.

use std::time::{Duration, Instant};

use local_cluster::{Listener, MemberId, Role};
use miraft_tests::{
    cluster::{TestCluster, metrics, separate},
    load::{Load, Plan, Report},
    resp::{Connection, encode},
    stall::StallMeter,
    wait,
};
use proto::v1::GetStateRequest;
use redis::AsyncCommands as _;

/// The longest allowed pause of writes during a failover. The guarantee is 2 s on an idle machine; shared
/// test machines need more.
const WRITE_GAP_MAX: Duration = Duration::from_secs(5);
/// The duration of a command that keeps the leader busy for longer than the election timeout of 1.1 to 1.4 s.
const BUSY: Duration = Duration::from_millis(2500);
/// The shortest stall of the whole machine that can cause an election by itself.
const STALL: Duration = Duration::from_millis(300);
/// The number of successful writes that shows that the load is making progress.
const FLOWING: u64 = 600;

fn load(cluster: &TestCluster) -> Load {
    Load::start(Plan::new(cluster.plain_addresses()))
}

/// Reads all keys back and checks the complete history for consistency.
async fn assert_consistent(report: &mut Report, cluster: &TestCluster) {
    report.read_back(&cluster.plain()).await.expect("every key can be read");
    report.assert_consistent(&cluster.plain()).await;
}

fn assert_gap(what: &str, gap: Duration) {
    eprintln!("{what}: longest pause of a client's writes {} ms", gap.as_millis());
    assert!(gap < WRITE_GAP_MAX, "{what}: no write of some client succeeded for {gap:?}");
}

// covers: R1, R2
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_leader_of_data() {
    let mut cluster = TestCluster::start_for_faults(separate).await;
    let load = load(&cluster);
    load.more_writes(FLOWING).await;
    let leader = cluster.a_leader().await;
    cluster.kill(leader).unwrap();
    load.more_writes(FLOWING).await;
    cluster.restart(leader).unwrap();
    load.more_writes(FLOWING).await;
    let mut report = load.stop().await;
    assert_gap("kill -9 of a storage node", report.write_gap());
    assert_eq!(report.errors(), Vec::<&str>::new(), "clients see a slow reply, no error");
    assert_eq!(report.lost_replies(), 0, "clients see a slow reply, no lost connection");
    cluster.wait_replicated(Duration::from_secs(30)).await;
    assert_consistent(&mut report, &cluster).await;
}

/// On a graceful stop, a storage node transfers the leadership of its groups before it exits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_leader_of_data() {
    let mut cluster = TestCluster::start_for_faults(separate).await;
    let load = load(&cluster);
    load.more_writes(FLOWING).await;
    let leader = cluster.a_leader().await;
    let groups = cluster.state().await.unwrap().groups.len();
    cluster.terminate(leader).await.unwrap();
    let log = std::fs::read_to_string(cluster.log(leader)).unwrap();
    assert!(log.matches("hands leadership over").count() >= 1, "{log}");
    wait::until("every group is led", Duration::from_secs(5), || async {
        let mut led = std::collections::BTreeSet::new();
        for node in cluster.members().iter().filter(|m| m.id.role == Role::Storage && m.id != leader) {
            led.extend(metrics::led_groups(&node.address(Listener::Http).unwrap_or_default()).await?);
        }
        anyhow::ensure!(led.len() == groups, "{led:?}");
        anyhow::Ok(())
    })
    .await;
    load.more_writes(FLOWING).await;
    cluster.restart(leader).unwrap();
    load.more_writes(FLOWING).await;
    let mut report = load.stop().await;
    assert_gap("stop of a storage node", report.write_gap());
    assert_eq!(report.errors(), Vec::<&str>::new(), "clients see a slow reply, no error");
    cluster.wait_replicated(Duration::from_secs(30)).await;
    assert_consistent(&mut report, &cluster).await;
}

// covers: R1, T17
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_proxy() {
    let mut cluster = TestCluster::start_for_faults(separate).await;
    let load = load(&cluster);
    load.more_writes(FLOWING).await;
    let seeds: Vec<String> = cluster.cluster_addresses().iter().map(|at| format!("redis://{at}")).collect();
    let client = redis::cluster::ClusterClient::new(seeds).unwrap();
    let mut client = client.get_async_connection().await.unwrap();
    assert_eq!(write_everywhere(&mut client).await, Ok(()));
    let proxy = MemberId::proxy(1);
    let lost = cluster.proxy_address(1, Listener::Plain);
    cluster.kill(proxy).unwrap();
    let witness = cluster.proxy_address(2, Listener::Cluster);
    let gone = cluster.proxy_address(1, Listener::Cluster);
    wait::until("the dead proxy leaves CLUSTER NODES", Duration::from_secs(10), || async {
        let nodes = Connection::open(&witness).await?.run("CLUSTER NODES").await?.text();
        anyhow::ensure!(!nodes.contains(&format!(" {gone}@")), "{nodes}");
        anyhow::ensure!(announced_slots(&nodes) == 16384, "not all slots are fronted:\n{nodes}");
        anyhow::Ok(())
    })
    .await;
    wait::until("a cluster client carries on by itself", Duration::from_secs(10), || {
        let mut client = client.clone();
        async move { write_everywhere(&mut client).await }
    })
    .await;
    load.more_writes(FLOWING).await;
    cluster.restart(proxy).unwrap();
    wait::until("the proxy comes back", Duration::from_secs(10), || async {
        let nodes = Connection::open(&witness).await?.run("CLUSTER NODES").await?.text();
        anyhow::ensure!(nodes.contains(&format!(" {gone}@")), "{nodes}");
        anyhow::Ok(())
    })
    .await;
    let mut report = load.stop().await;
    assert_eq!(report.errors(), Vec::<&str>::new());
    assert_gap("kill -9 of a proxy, clients of the others", report.write_gap_away_from(&[lost]));
    assert_gap("kill -9 of a proxy, all clients", report.write_gap());
    report.read_back(&cluster.proxy_address(2, Listener::Plain)).await.unwrap();
    report.assert_consistent(&cluster.proxy_address(2, Listener::Plain)).await;
}

/// Writes one key to each of many slots.
async fn write_everywhere(client: &mut redis::cluster_async::ClusterConnection) -> Result<(), String> {
    for number in 0..100 {
        let written: redis::RedisResult<()> = client.set(format!("everywhere:{number}"), number).await;
        written.map_err(|error| error.to_string())?;
    }
    Ok(())
}

fn announced_slots(nodes: &str) -> u32 {
    let ranges = nodes.lines().flat_map(|line| line.split(' ').skip(8));
    let size = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let numbers = (first.parse::<u32>().ok()?, last.parse::<u32>().ok()?);
        Some(numbers.1 - numbers.0 + 1)
    };
    ranges.filter_map(size).sum()
}

/// A leader keeps its leadership during a command that outlasts the election timeout. Otherwise each newly
/// elected leader would get the same command in turn.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn busy_leader_of_data() {
    let cluster = TestCluster::start_for_faults(|config| config).await;
    // A comparison takes from less than one heartbeat interval to more than one.
    for repeats in [750, 1000, 1250] {
        keep_busy(&cluster, repeats).await;
    }
}

/// Compares two texts of `repeats` words again and again in one transaction, and asserts that no election follows.
async fn keep_busy(cluster: &TestCluster, repeats: usize) {
    let mut connection = cluster.connect().await;
    for (key, text) in [("{busy}:a", "miraft"), ("{busy}:b", "storage")] {
        assert_eq!(connection.call(["SET", key, &text.repeat(repeats)]).await.unwrap().text(), "OK");
    }
    connection.call(["DEL", "{busy}:runs"]).await.unwrap();
    let compare = ["LCS", "{busy}:a", "{busy}:b", "LEN"];
    let mut shortest = BUSY;
    for _ in 0..3 {
        let begun = Instant::now();
        connection.call(compare).await.unwrap();
        shortest = shortest.min(begun.elapsed());
    }
    let comparisons = BUSY.as_micros().div_ceil(shortest.as_micros().max(1)) as usize;

    let mut transaction = vec![encode(["MULTI"]), encode(["INCR", "{busy}:runs"])];
    transaction.extend(vec![encode(compare); comparisons]);
    transaction.push(encode(["EXEC"]));
    for runs in 1..=3 {
        let meter = StallMeter::start();
        let (before, begun) = (terms(cluster).await, Instant::now());
        let replies = connection.pipeline(&transaction).await.unwrap();
        eprintln!("a node was busy for {} ms", begun.elapsed().as_millis());
        let results = replies.last().unwrap().items();
        assert_eq!((results.len(), results[0].int()), (comparisons + 1, Some(runs)));
        if terms(cluster).await == before {
            return;
        }
        let stall = meter.longest();
        assert!(stall >= STALL, "another node was elected, and the machine stalled for only {stall:?}");
    }
    panic!("the machine stalled in every run");
}

/// Waits until every group has a leader, and returns the leader and term of each.
async fn terms(cluster: &TestCluster) -> Vec<(u64, u64, u64)> {
    wait::until("a leader for each group", Duration::from_secs(10), || async {
        let client = cluster.meta_client();
        let answer = client.admin(async |mut admin| admin.get_state(GetStateRequest {}).await).await?;
        let mut leaders = answer.leaders;
        leaders.sort_by_key(|leader| leader.group);
        anyhow::ensure!(!leaders.is_empty(), "{leaders:?}");
        anyhow::Ok(leaders.iter().map(|leader| (leader.group, leader.store_id, leader.term)).collect())
    })
    .await
}

// covers: R1
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_leader_of_meta() {
    let mut cluster = TestCluster::start_for_faults(separate).await;
    let load = load(&cluster);
    load.more_writes(FLOWING).await;
    let leader = cluster.meta_leader().await;
    cluster.kill(leader).unwrap();
    let next = wait::until("another meta leader", Duration::from_secs(10), || async {
        let now = cluster.meta_leader().await;
        anyhow::ensure!(now != leader, "{now} still leads");
        anyhow::Ok(now)
    })
    .await;
    load.more_writes(FLOWING).await;
    cluster.restart(leader).unwrap();
    load.more_writes(FLOWING).await;
    let mut report = load.stop().await;
    eprintln!("{next} took over from {leader}");
    assert_eq!(report.errors(), Vec::<&str>::new(), "meta is not on the road of data");
    assert_eq!(report.lost_replies(), 0);
    assert_gap("kill -9 of the meta leader", report.write_gap());
    assert_consistent(&mut report, &cluster).await;
}

// covers: R3, T13
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_killed_at_once() {
    let mut cluster = TestCluster::start_for_faults(|config| config).await;
    let load = load(&cluster);
    load.more_writes(2 * FLOWING).await;
    let before = node_ids(&cluster).await;
    let members = cluster.processes();
    for &member in &members {
        cluster.kill(member).unwrap();
    }
    let mut report = load.stop().await;
    for member in members {
        cluster.restart(member).unwrap();
    }
    cluster.wait_ready(|_| ()).await.unwrap();
    assert_eq!(node_ids(&cluster).await, before, "ids survive a restart");
    assert_consistent(&mut report, &cluster).await;
}

async fn node_ids(cluster: &TestCluster) -> Vec<String> {
    let mut ids = Vec::new();
    for address in cluster.cluster_addresses() {
        ids.push(Connection::open(&address).await.unwrap().run("CLUSTER MYID").await.unwrap().text());
    }
    ids
}

// covers: R1
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_leader_serves_nothing_stale() {
    const FROZEN: Duration = Duration::from_secs(5);
    let mut cluster = TestCluster::start_for_faults(separate).await;
    let load = load(&cluster);
    load.more_writes(FLOWING).await;
    let leader = cluster.a_leader().await;
    cluster.pause(leader).unwrap();
    let frozen = tokio::time::Instant::now();
    load.more_writes(FLOWING).await;
    // This sleep is the duration of the fault, not a wait for a condition.
    tokio::time::sleep_until(frozen + FROZEN).await;
    cluster.resume(leader).unwrap();
    load.more_writes(FLOWING).await;
    let mut report = load.stop().await;
    assert_eq!(report.errors(), Vec::<&str>::new(), "clients see a slow reply, no error");
    assert_gap("SIGSTOP of a storage node", report.write_gap());
    cluster.wait_replicated(Duration::from_secs(30)).await;
    assert_consistent(&mut report, &cluster).await;
}

// covers: R2
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_waits_for_followers_that_are_late() {
    const FROZEN: Duration = Duration::from_secs(3);
    let mut cluster = TestCluster::start_for_faults(|config| config).await;
    let leader = cluster.leader_of("late").await;
    let mut client = Connection::open(&cluster.proxy_address(leader.number, Listener::Plain)).await.unwrap();
    assert_eq!(client.run("INCR late").await.unwrap().int(), Some(1));
    let followers: Vec<_> = (1..=3).map(MemberId::storage).filter(|id| *id != leader).collect();
    followers.iter().for_each(|id| cluster.pause(*id).unwrap());
    let resume = async {
        // This sleep is the duration of the fault, not a wait for a condition.
        tokio::time::sleep(FROZEN).await;
        followers.iter().for_each(|id| cluster.resume(*id).unwrap());
    };
    let (reply, ()) = tokio::join!(client.run("INCR late"), resume);
    assert_eq!(reply.unwrap().to_string(), "2", "a slow reply, no error");
    assert_eq!(client.run("GET late").await.unwrap().to_string(), "2");
}

// covers: R1, R5
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_node_rebuilds_from_its_peers() {
    const KEYS: usize = 20_000;
    let mut cluster = TestCluster::start_for_faults(separate).await;
    fill(&mut cluster.connect().await, KEYS).await;
    let load = load(&cluster);
    load.more_writes(FLOWING).await;
    let wiped = cluster.a_leader().await;
    cluster.kill(wiped).unwrap();
    cluster.wipe(wiped).unwrap();
    cluster.restart(wiped).unwrap();
    load.more_writes(FLOWING).await;
    let mut report = load.stop().await;
    cluster.wait_replicated(Duration::from_secs(40)).await;

    // Kill another node, so that the majority depends on the rebuilt node's copy.
    let storage = cluster.members().iter().filter(|member| member.id.role == Role::Storage);
    let other = storage.map(|member| member.id).find(|&id| id != wiped).unwrap();
    cluster.kill(other).unwrap();
    assert_filled(&mut cluster.connect().await, KEYS).await;
    assert_consistent(&mut report, &cluster).await;
    assert_eq!(report.errors(), Vec::<&str>::new());
}

fn value_of(number: usize) -> String {
    format!("{number:01000}")
}

async fn fill(connection: &mut Connection, keys: usize) {
    for start in (0..keys).step_by(500) {
        let sets: Vec<_> = (start..start + 500)
            .map(|number| encode(["SET", &format!("fill:{number}"), &value_of(number)]))
            .collect();
        for reply in connection.pipeline(&sets).await.unwrap() {
            assert_eq!(reply.to_string(), "OK");
        }
    }
}

async fn assert_filled(connection: &mut Connection, keys: usize) {
    for start in (0..keys).step_by(500) {
        let numbers = start..start + 500;
        let gets: Vec<_> = numbers.clone().map(|number| encode(["GET", &format!("fill:{number}")])).collect();
        let replies = connection.pipeline(&gets).await.unwrap();
        for (number, reply) in numbers.zip(replies) {
            assert_eq!(reply.to_string(), value_of(number), "fill:{number}");
        }
    }
}
