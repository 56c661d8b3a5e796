//! `redis-cli --rdb` exports a real cluster at one instant, and a real redis-server loads the file.

use std::{
    fs,
    io::{self, Read},
    path::Path,
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use local_cluster::{Config, Listener, LocalCluster, MemberId, Role};
use miraft_tests::{
    cluster::{TestCluster, all_masters, separate, three_groups},
    miraft,
    real_redis::RealRedis,
    relay::Relay,
    resp::{Connection, Value, play, run, send_all},
    wait,
};
use tempfile::NamedTempFile;
use test_kit::{TIMEOUT, tool};
use tokio::task::block_in_place;
use tokio_util::sync::CancellationToken;

const FUTURE_MS: &str = "4102444800000";
const LIBRARY: &str = "#!lua name=numbers\nredis.register_function('one', function() return 1 end)";
/// The databases that the tests fill.
const DATABASES: [u8; 3] = [0, 5, 15];
/// The names of the namespaces that the tests fill, each with its number of fields.
const NAMESPACES: [(&str, usize); 3] = [("ns:", 1), ("ns:few", 3), ("ns:many", 3000)];

fn redis_cli(address: &str) -> Command {
    let (host, port) = address.rsplit_once(':').unwrap();
    let mut command = tool("redis-cli");
    command.args(["-h", host, "-p", port]);
    command
}

/// Runs redis-cli with `flags` and the name of a new file. Returns the file, or the errors of redis-cli.
fn export_with(address: &str, flags: &[&str]) -> Result<NamedTempFile, String> {
    let file = NamedTempFile::new().unwrap();
    let output = block_in_place(|| redis_cli(address).args(flags).arg(file.path()).output()).unwrap();
    if output.status.success() { Ok(file) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

pub fn export(cluster: &TestCluster) -> NamedTempFile {
    export_with(&cluster.plain(), &["--rdb"]).unwrap()
}

fn header(file: &NamedTempFile) -> String {
    String::from_utf8(fs::read(file).unwrap()[..9].to_vec()).unwrap()
}

/// Starts a redis-server that loads `file` with all its checks, and connects to it.
pub async fn load(file: &NamedTempFile) -> (RealRedis, Connection) {
    let (dir, name) = (file.path().parent().unwrap(), file.path().file_name().unwrap());
    let (dir, name) = (dir.to_str().unwrap(), name.to_str().unwrap());
    let redis =
        RealRedis::start(&["--dir", dir, "--dbfilename", name, "--sanitize-dump-payload", "yes"]).await;
    let mut client = Connection::open(&redis.address).await.unwrap();
    wait::until_true("the file is loaded", TIMEOUT, async || run(&mut client, "PING").await == "PONG").await;
    (redis, client)
}

fn import(cluster: &TestCluster, file: &NamedTempFile) {
    miraft(["import", file.path().to_str().unwrap(), "--to", &cluster.plain()]).unwrap();
}

fn words(count: usize, word: impl Fn(usize) -> String) -> String {
    (0..count).map(word).collect::<Vec<_>>().join(" ")
}

/// Writes every type that Redis 7.0 has, small and large, and the namespaces.
async fn fill(client: &mut Connection, db: u8) {
    let mut commands =
        vec![format!("SELECT {db}"), "SET  empty-name".to_owned(), "SET bin\0\r\n -7".to_owned()];
    for (size, count) in [("small", 3), ("large", 1500)] {
        commands.extend([
            format!("SET string:{size} {}", format!("{db}-").repeat(count * 100)),
            format!("RPUSH list:{size} {}", words(count, |n| format!("{n} element-{n:0100}"))),
            format!("SADD integers:{size} {}", words(count, |n| (n * 100_003).to_string())),
            format!("SADD set:{size} {}", words(count, |n| format!("member{n}"))),
            format!("HSET hash:{size} {}", words(count, |n| format!("field{n} {n}"))),
            format!("ZADD zset:{size} -inf low inf high {}", words(count, |n| format!("{}.25 m{n}", n % 7))),
            format!("PFADD hll:{size} {}", words(count, |n| n.to_string())),
        ]);
        commands.extend((1..=count).map(|n| format!("XADD stream:{size} {n}-1 f{} {n}", n % 3)));
        commands.extend([
            format!("XGROUP CREATE stream:{size} group 0"),
            format!("XREADGROUP GROUP group alice COUNT 2 STREAMS stream:{size} >"),
            format!("XGROUP CREATECONSUMER stream:{size} group bob"),
            format!("XDEL stream:{size} 2-1"),
        ]);
        let expiring = ["string", "list", "set", "hash", "zset", "stream"].into_iter().filter(|_| db > 0);
        commands.extend(expiring.map(|kind| format!("PEXPIREAT {kind}:{size} {FUTURE_MS}")));
    }
    commands.push("XGROUP CREATE stream:empty group $ MKSTREAM".to_owned());
    commands.extend(
        NAMESPACES.map(|(name, count)| format!("HSET {name} {}", words(count, |n| format!("f{n} {db}")))),
    );
    send_all(client, commands).await;
}

/// Returns a line for every key and namespace, with its expiry time and all its contents.
async fn contents(client: &mut Connection) -> Vec<String> {
    let mut lines = Vec::new();
    for db in DATABASES {
        run(client, &format!("SELECT {db}")).await;
        let mut keys: Vec<_> = client.run("KEYS *").await.unwrap().items().iter().map(Value::text).collect();
        keys.extend(NAMESPACES.map(|(name, _)| name.to_owned()));
        keys.sort();
        keys.dedup();
        for key in &keys {
            let mut ask = async |command: &str| {
                client
                    .call(command.split(' ').map(|word| if word == "?" { key } else { word }))
                    .await
                    .unwrap()
            };
            let sorted = |reply: Value, width| {
                let mut items: Vec<_> = reply.items().chunks(width).map(|item| format!("{item:?}")).collect();
                items.sort();
                items.concat()
            };
            let value = match ask("TYPE ?").await.text().as_str() {
                "string" => format!("{:?}", ask("GET ?").await),
                "list" => ask("LRANGE ? 0 -1").await.to_string(),
                "set" => sorted(ask("SMEMBERS ?").await, 1),
                "hash" => sorted(ask("HGETALL ?").await, 2),
                "zset" => ask("ZRANGE ? 0 -1 WITHSCORES").await.to_string(),
                "stream" => {
                    let (groups, pending) = (ask("XINFO GROUPS ?").await, ask("XPENDING ? group").await);
                    format!("{} {groups} {pending}", ask("XRANGE ? - +").await)
                }
                other => panic!("{key} has the type {other}"),
            };
            lines.push(format!("{db} {key} {} {value}", ask("PEXPIRETIME ?").await));
        }
    }
    lines
}

#[track_caller]
fn assert_same(found: &[String], expected: &[String]) {
    for (found, expected) in found.iter().zip(expected) {
        assert!(found == expected, "found {found:.300}\ninstead of {expected:.300}");
    }
    assert_eq!(found.len(), expected.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_backup_has_every_key_in_one_file() {
    let cluster = TestCluster::start_with(|config| all_masters(config).option(Role::Meta, "groups", 2)).await;
    let (client, dir) = (&mut cluster.connect().await, tempfile::tempdir().unwrap());
    cluster.miraft("cluster namespaces add ns:*").unwrap();
    for db in DATABASES {
        fill(client, db).await;
    }
    let seed = cluster.proxy_address(1, Listener::Cluster);
    let output =
        block_in_place(|| tool("redis-cli").args(["--cluster", "backup", &seed]).arg(dir.path()).output())
            .unwrap();
    assert!(output.status.success(), "{output:?}");
    let replica = &mut Connection::open(&seed).await.unwrap();
    play(replica, "REPLCONF capa eof => OK").await;
    assert!(run(replica, "SYNC").await.contains("can have a Redis replica"));
    let expected = contents(client).await;
    play(client, "FLUSHALL => OK").await;
    let files: Vec<_> = fs::read_dir(&dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().unwrap() == "rdb")
        .collect();
    let mut keys = 0;
    for file in &files {
        let report =
            miraft(["import", file.to_str().unwrap(), "--to", &cluster.plain(), "--replace"]).unwrap();
        keys +=
            report.split_once("imported ").unwrap().1.split(' ').next().unwrap().parse::<usize>().unwrap();
    }
    assert_eq!((files.len(), keys), (3, 3 * 22));
    assert_same(&contents(client).await, &expected);
}

// covers: R7
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_type_arrives_in_redis_and_in_another_cluster() {
    let source = TestCluster::start_with(three_groups).await;
    let client = &mut source.connect().await;
    let (_redis, mut loaded) = load(&export(&source)).await;
    play(&mut loaded, "DBSIZE => 0").await;
    source.miraft("cluster namespaces add ns:*").unwrap();
    client.call(["FUNCTION", "LOAD", LIBRARY]).await.unwrap();
    for db in DATABASES {
        fill(client, db).await;
    }
    let expected = contents(client).await;
    assert_eq!(expected.len(), 3 * 22);

    let plain = export(&source);
    assert_eq!(header(&plain), "REDIS0010");
    let (_redis, mut loaded) = load(&plain).await;
    assert_same(&contents(&mut loaded).await, &expected);
    play(&mut loaded, "FCALL one 0 => 1").await;
    let (_redis, mut loaded) = load(&export_with(&source.plain(), &["--functions-rdb"]).unwrap()).await;
    play(&mut loaded, "FCALL one 0 => 1\nDBSIZE => 0").await;

    // Redis 7.0 has neither of these, so only Miraft reads the following files.
    let expiring =
        ["hash:small field1", "hash:large field1", "ns:many f1"].map(|at| at.split_once(' ').unwrap());
    send_all(client, expiring.map(|(key, field)| format!("HPEXPIREAT {key} {FUTURE_MS} FIELDS 1 {field}")))
        .await;
    play(client, "SELECT 1 => OK\nJSON.SET json $ {\"a\":[1,true]} => OK\nCONFIG SET rdb-version 11 => OK")
        .await;
    let refusal = export_with(&source.plain(), &["--rdb"]).unwrap_err();
    assert!(refusal.contains("RDB version 11 cannot store; run CONFIG SET rdb-version 12"), "{refusal}");
    let mut files = Vec::new();
    for (version, begins) in [("auto", "REDIS0012"), ("80", "VALKEY080")] {
        play(client, &format!("CONFIG SET rdb-version {version} => OK")).await;
        files.push(export(&source));
        assert_eq!(header(files.last().unwrap()), begins);
    }
    drop(source);

    let target = TestCluster::start_with(|config| config.option(Role::Meta, "groups", 2)).await;
    let client = &mut target.connect().await;
    // The namespaces arrive as ordinary hashes first, and then as namespaces.
    for (file, rule) in files.iter().zip(["other:*", "ns:*"]) {
        play(client, "FLUSHALL => OK\nFUNCTION FLUSH => OK").await;
        target.miraft(&format!("cluster namespaces add {rule}")).unwrap();
        import(&target, file);
        assert_same(&contents(client).await, &expected);
        for (key, field) in expiring {
            let other = field.replace('1', "2");
            play(client, &format!("HPEXPIRETIME {key} FIELDS 2 {field} {other} => [{FUTURE_MS} -1]")).await;
        }
        play(client, "SELECT 1 => OK\nJSON.GET json => {\"a\":[1,true]}\nFCALL one 0 => 1").await;
    }
}

/// Returns the number that [`write_in_turn`] has stored under `key`, according to an RDB file.
fn number_in(file: &[u8], key: &str) -> u64 {
    let before = [key.as_bytes(), b"\x09#"].concat();
    let at = file.windows(before.len()).position(|window| window == before).unwrap() + before.len();
    str::from_utf8(&file[at..at + 8]).unwrap().parse().unwrap()
}

/// Sets the keys to 1, 2, 3 and so on, in pipelines of `depth` commands, until `stop` is cancelled.
async fn write_in_turn(mut client: Connection, keys: [String; 3], depth: usize, stop: CancellationToken) {
    let mut sent = 0;
    while !stop.is_cancelled() {
        let sets =
            Vec::from_iter((sent..sent + depth).map(|at| format!("SET {} #{:08}", keys[at % 3], at / 3 + 1)));
        send_all(&mut client, sets).await;
        sent += depth;
    }
}

/// Takes `count` different exports under load, and checks that none has a write without the one before it.
async fn assert_instants(cluster: &TestCluster, count: usize, depth: usize) {
    let (client, stop) = (&mut cluster.connect().await, CancellationToken::new());
    // The tags b, c and a lie in the first, second and last third of the slots.
    let orders = ["bca", "acb", "cab", "bac", "abc", "cba"];
    let chains = orders.map(|order| [0, 1, 2].map(|at| format!("{{{}}}{order}", &order[at..=at])));
    let mut writers = Vec::new();
    for keys in &chains {
        send_all(client, keys.iter().map(|key| format!("SET {key} #00000000"))).await;
        writers.push(tokio::spawn(write_in_turn(cluster.connect().await, keys.clone(), depth, stop.clone())));
    }
    let mut seen = Vec::new();
    while seen.len() < count {
        let acknowledged: u64 = run(client, &format!("GET {}", chains[0][0])).await[1..].parse().unwrap();
        let file = fs::read(export(cluster)).unwrap();
        for keys in &chains {
            let [first, second, third] = keys.each_ref().map(|key| number_in(&file, key));
            assert!(first >= second && second >= third && third + 1 >= first, "{first} {second} {third}");
        }
        seen.push(number_in(&file, &chains[0][0]));
        assert!(seen.last() >= Some(&acknowledged), "an earlier write is missing");
        seen.dedup();
    }
    stop.cancel();
    for writer in writers {
        writer.await.unwrap();
    }
}

// covers: R7
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_export_under_load_is_one_instant() {
    for reads in ["lease", "quorum"] {
        let cluster =
            TestCluster::start_with(|config| three_groups(config).option(Role::Storage, "reads", reads))
                .await;
        assert_instants(&cluster, 10, 1).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_has_a_prefix_of_each_bundled_pipeline() {
    let cluster = TestCluster::start_with(three_groups).await;
    assert_instants(&cluster, 5, 50).await;
    assert!(cluster.bundled_commands().await > 0);
}

/// The commands have a fast connection, and one connection of each export is slow. So whole writes could pass
/// between the times at which the groups are frozen.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_is_one_instant_although_the_groups_are_reached_at_different_times() {
    static IS_READY: AtomicBool = AtomicBool::new(false);
    let delay_ms =
        |number: u64| if IS_READY.load(SeqCst) && number.is_multiple_of(3) { 30..=30 } else { 0..=0 };
    let relay = Relay::start_with(delay_ms).await.unwrap();
    let behind_relay = |config| {
        let config = three_groups(Config { meta: 1, nodes: 1, proxies: 1, ..separate(config) });
        config.option(Role::Storage, "advertise", relay.address()).option(Role::Storage, "durability", "os")
    };
    let connect =
        |cluster: &LocalCluster| relay.lead_to(cluster.addresses(Role::Storage, Listener::Rpc).remove(0));
    let cluster = TestCluster::start_prepared(behind_relay, connect).await;
    play(&mut cluster.connect().await, "DBSIZE => 0").await;
    IS_READY.store(true, SeqCst);
    assert_instants(&cluster, 10, 1).await;
}

/// A redis-cli that has received the start of an export, and whose output nobody reads. Dropping it kills it.
struct Stalled(Child);

impl Stalled {
    /// Begins an export. A busy machine may take longer to freeze the groups than the proxy keeps trying.
    async fn start(cluster: &TestCluster) -> Self {
        wait::until("an export begins", TIMEOUT, async || Self::try_start(cluster)).await
    }

    fn try_start(cluster: &TestCluster) -> io::Result<Self> {
        let child = redis_cli(&cluster.plain())
            .args(["--rdb", "-"])
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn();
        let (mut stalled, mut start) = (Self(child.unwrap()), [0; 5]);
        block_in_place(|| stalled.0.stdout.as_mut().unwrap().read_exact(&mut start))?;
        assert_eq!(&start, b"REDIS");
        Ok(stalled)
    }

    /// Reads the rest of the export, and returns true if redis-cli takes it for complete.
    fn succeeds(mut self) -> bool {
        block_in_place(|| io::copy(self.0.stdout.as_mut().unwrap(), &mut io::sink())).unwrap();
        self.0.wait().unwrap().success()
    }
}

impl Drop for Stalled {
    fn drop(&mut self) {
        let _it_may_have_ended = self.0.kill();
        let _reaped = self.0.wait();
    }
}

/// Returns the number of frozen copies in the data directories of the storage nodes.
fn frozen_copies(cluster: &TestCluster) -> usize {
    let entries = |dir: &Path| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let groups =
        (1..=3).flat_map(|node| entries(&cluster.data_dir(MemberId::storage(node)).unwrap().join("groups")));
    let is_copy = |path: &Path| path.file_name().unwrap().to_string_lossy().starts_with("snapshot-");
    groups.flat_map(|group| entries(&group)).filter(|path| is_copy(path)).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_that_cannot_finish_fails_and_frees_the_nodes() {
    let mut cluster = TestCluster::start_separate(|config| three_groups(config).with_tls().unwrap()).await;
    let client = &mut cluster.connect().await;
    // This is more than all buffers between a storage node and the reader of redis-cli's output.
    for number in 0..32 {
        play(client, &format!("SETRANGE {{a}}{number} 1048575 x => 1048576")).await;
    }
    let freed = async |cluster: &TestCluster| {
        wait::until_true("the frozen copies are deleted", TIMEOUT, async || frozen_copies(cluster) == 0)
            .await;
    };

    play(client, "CONFIG SET repl-timeout 600 => OK").await;
    let vanishing = Stalled::start(&cluster).await;
    // The copies of a void attempt may still be there.
    wait::until_true("each group has one frozen copy", TIMEOUT, async || frozen_copies(&cluster) == 3).await;
    play(client, "SET {a}during 1 => OK").await;
    wait::until("a second export is told of the first", TIMEOUT, async || {
        let refusal = export_with(&cluster.plain(), &["--rdb"]).unwrap_err();
        if refusal.contains("another export is running") { Ok(()) } else { Err(refusal) }
    })
    .await;
    drop(vanishing);
    freed(&cluster).await;

    play(client, "CONFIG SET repl-timeout 1 => OK").await;
    let slow = Stalled::start(&cluster).await;
    freed(&cluster).await;
    assert!(!slow.succeeds());
    play(client, "CONFIG SET repl-timeout 600 => OK").await;

    let (leader, interrupted) = loop {
        let leader = cluster.leader_of("{a}").await;
        let stalled = Stalled::start(&cluster).await;
        if cluster.leader_of("{a}").await == leader {
            break (leader, stalled);
        }
    };
    cluster.kill(leader).unwrap();
    assert!(!interrupted.succeeds());
    let next = async || export_with(&cluster.plain(), &["--rdb"]);
    let file = wait::until("the new leader exports", TIMEOUT, next).await;
    let (_redis, mut loaded) = load(&file).await;
    play(&mut loaded, "DBSIZE => 33\nSTRLEN {a}31 => 1048576").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_reader_of_all_keys_on_the_plain_listener_gets_a_file() {
    let cluster = TestCluster::start().await;
    let client = &mut cluster.connect().await;
    play(client, "SET secret 1 => OK").await;
    for (rules, refusal) in [
        ("%R~* +sync +replconf", None),
        ("~* +@all -sync", Some("no permissions to run the 'sync' command")),
        ("~public:* +@all", Some("permission to read all keys")),
        ("%W~* +@all", Some("permission to read all keys")),
        ("+sync +replconf (~* +get)", Some("permission to read all keys")),
    ] {
        let create = ["ACL", "SETUSER", "backup", "reset", "on", ">word"].into_iter().chain(rules.split(' '));
        assert_eq!(client.call(create).await.unwrap().to_string(), "OK");
        match (export_with(&cluster.plain(), &["--user", "backup", "--pass", "word", "--rdb"]), refusal) {
            (Ok(file), None) => play(&mut load(&file).await.1, "GET secret => 1").await,
            (Err(error), Some(refusal)) if error.contains(refusal) => {}
            (outcome, _) => panic!("{rules}: {outcome:?}"),
        }
    }

    play(client, "REPLCONF listening-port 1 rdb-only 1 => OK\nREPLCONF capa => -ERR syntax error").await;
    let exporter = &mut cluster.connect().await;
    play(exporter, "REPLCONF rdb-only 1 => OK").await;
    exporter.write(b"SYNC\r\n").await.unwrap();
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, exporter.read_file().await.unwrap()).unwrap();
    play(&mut load(&file).await.1, "GET secret => 1").await;
    play(client, "REPLCONF capa eof capa psync2 => OK").await;
    assert!(run(client, "PSYNC ? -1").await.starts_with("FULLRESYNC "));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn indexes_and_vector_sets_go_through_a_file_to_another_miraft() {
    let cluster =
        TestCluster::start_with(|config| three_groups(miraft_tests::cluster::one_server(config))).await;
    let client = &mut cluster.connect().await;
    play(client, "FT.CREATE idx SCHEMA t TAG => OK\nFT.ALIASADD alias idx => OK\nHSET doc t x => 1").await;
    let (_redis, mut other) = load(&export(&cluster)).await;
    play(&mut other, "HGET doc t => x").await;

    let filler = "x".repeat(500);
    send_all(client, (0..1000).map(|at| format!("VADD set VALUES 2 {at} 9 e{at} SETATTR {filler}"))).await;
    play(client, "PEXPIREAT set 4102444800000 => 1\nVADD small VALUES 1 1 a => 1").await;
    let file = export(&cluster);
    play(client, "CONFIG SET rdb-version 14 => OK").await;
    assert!(export_with(&cluster.plain(), &["--rdb"]).unwrap_err().contains("vector sets"));
    play(client, "FLUSHALL => OK").await;
    import(&cluster, &file);
    play(client, "FT.SEARCH alias @t:{x} NOCONTENT => [1 doc]\nVCARD set => 1000\nVSIM set VALUES 2 0 1 COUNT 1 => [e0]").await;
    play(client, &format!("PEXPIRETIME set => {FUTURE_MS}\nVCARD small => 1")).await;
}
