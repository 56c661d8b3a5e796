//! Tests how a server uses its disk and memory: space that returns, reads that leave the evaluator, and a budget.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering::Relaxed},
    },
};

use miraft_tests::{
    cluster::metrics,
    hosts::Hosts,
    memory_limit::MemoryLimit,
    resp::{Connection, encode, play, run},
    wait,
};

use super::TIMEOUT;

/// Starts a lone server with caches of a few megabytes.
async fn small_server() -> (Hosts, Connection) {
    let mut hosts = Hosts::new(1);
    let client = start_small(&mut hosts).await;
    (hosts, client)
}

async fn start_small(hosts: &mut Hosts) -> Connection {
    let mut command = hosts.server(1);
    for option in ["BLOCK_CACHE", "DELTA", "MEMTABLE"] {
        command.env(format!("MIRAFT_STORAGE_{option}_BYTES"), "2MiB");
    }
    command.env("MIRAFT_STORAGE_HTTP_LISTEN", format!("{}:9400", hosts.address(1)));
    hosts.spawn(1, command);
    hosts.client(1).await
}

/// Returns 1000 bytes that depend on `number` and do not compress.
fn value(number: u64) -> Vec<u8> {
    let mut random = datatypes::Random::new(number);
    (0..125).flat_map(|_| random.next_u64().to_le_bytes()).collect()
}

/// Sends `command` with the name `n:<number>` and the number's value, for each number.
async fn fill(client: &mut Connection, command: &str, numbers: std::ops::Range<u64>) {
    for first in numbers.clone().step_by(1000) {
        let of = |number| {
            let words = command.split(' ').map(|word| word.as_bytes().to_vec());
            encode(words.chain([format!("n:{number}").into_bytes(), value(number)]))
        };
        let commands: Vec<_> = (first..numbers.end.min(first + 1000)).map(of).collect();
        assert_eq!(client.pipeline(&commands).await.unwrap().iter().find_map(|reply| reply.error()), None);
    }
}

fn tables(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_table = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "sst");
    paths.flat_map(|path| if is_table(&path) { vec![path] } else { tables(&path) }).collect()
}

fn table_bytes(hosts: &Hosts) -> u64 {
    tables(&hosts.data_dir(1)).iter().flat_map(fs::metadata).map(|file| file.len()).sum()
}

#[tokio::test]
async fn the_space_of_deleted_data_returns_on_an_idle_server() {
    let (hosts, mut client) = small_server().await;
    fill(&mut client, "SET", 0..20_000).await;
    fill(&mut client, "HSET large", 0..20_000).await;
    let full = table_bytes(&hosts);
    assert!(full > 30 << 20, "{full}");
    play(&mut client, "RENAME large renamed => OK\nUNLINK renamed => 1").await;
    let expire = |number| encode(["PEXPIRE", &format!("n:{number}"), "1"]);
    client.pipeline(&(100..20_000).map(expire).collect::<Vec<_>>()).await.unwrap();
    wait::until_true("the files shrink", TIMEOUT, async || table_bytes(&hosts) < full / 10).await;
    assert_eq!(client.run("KEYS *").await.unwrap().items().len(), 100);
    assert_eq!(client.run("GET n:99").await.unwrap().bytes(), Some(&value(99)[..]));
}

#[tokio::test]
async fn the_space_of_a_dropped_index_returns() {
    let (mut hosts, mut client) = small_server().await;
    let create = "FT.CREATE idx SCHEMA v VECTOR FLAT 6 TYPE UINT8 DIM 1000 DISTANCE_METRIC L2";
    run(&mut client, create).await;
    let write = |at| encode([b"HSET".to_vec(), format!("n:{at}").into_bytes(), b"v".to_vec(), value(at)]);
    client.pipeline(&Vec::from_iter((0..15_000).map(write))).await.unwrap();
    for is_restarted in [false, true] {
        if is_restarted {
            run(&mut client, create).await;
        }
        wait::until_true("the index is in files", TIMEOUT, async || table_bytes(&hosts) > 25 << 20).await;
        run(&mut client, "FT.DROPINDEX idx").await;
        if is_restarted {
            hosts.kill(1);
            client = start_small(&mut hosts).await;
        }
        wait::until_true("the files shrink", TIMEOUT, async || table_bytes(&hosts) < 20 << 20).await;
    }
    play(&mut client, "DBSIZE => 15000").await;
}

#[tokio::test]
async fn data_on_the_disk_is_read_by_other_threads_and_stays_in_order() {
    let (hosts, mut client) = small_server().await;
    fill(&mut client, "SET", 0..10_000).await;
    fill(&mut client, "HSET large", 0..10_000).await;
    for command in ["RPUSH list m# 2 n# 3", "SADD set m# n#", "XADD stream * m# n#", "ZADD sorted 1 m# 2 n#"]
    {
        let add = |number: u32| encode(command.replace('#', &number.to_string()).split(' '));
        client.pipeline(&(0..2000).map(add).collect::<Vec<_>>()).await.unwrap();
    }
    fill(&mut client, "SET", 10_000..20_000).await;
    let read = async |first: u64| {
        let mut client = hosts.client(1).await;
        for number in (first..10_000).step_by(97) {
            for table in tables(&hosts.data_dir(1)).iter().flat_map(File::open) {
                rustix::fs::fadvise(table, 0, None, rustix::fs::Advice::DontNeed).unwrap();
            }
            let script = "GET n:#, SET n:# new, GET n:#, HGET large n:#, HDEL large n:#, HGET large n:#, \
                LINDEX list 7, SISMEMBER set m9, ZINCRBY sorted 1 n1, ZRANK sorted m0, XREVRANGE stream + - COUNT 1";
            let script = script.replace('#', &number.to_string());
            let commands: Vec<_> = script.split(", ").map(|line| encode(line.split(' '))).collect();
            let replies = client.pipeline(&commands).await.unwrap();
            assert!([0, 3].iter().all(|&at| replies[at].bytes() == Some(&value(number)[..])), "{number}");
            let texts = [2, 4, 6, 7, 9].map(|at| replies[at].to_string());
            assert_eq!((texts, replies[5].bytes()), (["new", "1", "3", "1", "0"].map(String::from), None));
            assert_eq!(replies[10].items().len(), 1);
        }
    };
    futures::future::join_all((0..4).map(read)).await;
    // A command with many keys is read ahead even where the files are in memory, as on a tmpfs.
    let names = (10_000..12_000).map(|number| format!("n:{number}"));
    let values = client.call(["MGET".to_owned()].into_iter().chain(names)).await.unwrap();
    assert!((10_000..).zip(values.items()).all(|(number, found)| found.bytes() == Some(&value(number)[..])));
    let address = format!("{}:9400", hosts.address(1));
    let fetches = metrics::sum(&address, "miraft_storage_group_fetches_total").await.unwrap();
    assert!(fetches > 100, "{fetches}");
}

#[tokio::test]
async fn a_server_with_default_options_lives_in_512_megabytes() {
    let Some(limit) = MemoryLimit::new(512 << 20) else {
        return test_kit::skip("cannot create a control group");
    };
    let mut hosts = Hosts::new(1);
    hosts.spawn(1, limit.around(&hosts.server(1)));
    let mut client = hosts.client(1).await;
    fill(&mut client, "SET", 0..600_000).await;
    client.call([&b"SET"[..], b"value", &value(0).repeat(100)]).await.unwrap();
    let mut deaf = Vec::new();
    for _ in 0..300 {
        deaf.push(Connection::open(&hosts.plain(1)).await.unwrap());
        let _closed = deaf.last_mut().unwrap().write(&encode(["GET", "value"]).repeat(1000)).await;
    }
    wait::until_true("those that do not read are closed", TIMEOUT, async || {
        run(&mut client, "CLIENT LIST").await.lines().count() < 250
    })
    .await;

    let mut sender = Connection::open(&hosts.plain(1)).await.unwrap();
    let refused = sender.call([&b"SET"[..], b"value", &vec![0; 100 << 20]]).await.unwrap().to_string();
    assert!(
        refused.starts_with("-ERR the request exceeds") && refused.contains("536870912 bytes"),
        "{refused}"
    );
    let script =
        client.call(["EVAL", "local all = {} for n = 1, 99 do all[n] = ('x'):rep(1e6 + n) end", "0"]).await;
    assert!(script.unwrap().to_string().starts_with("-ERR not enough memory"));
    play(&mut client, "SETRANGE sparse 400000000 x => 400000001\nSTRLEN value => 100000").await;
    assert_eq!(client.run("GET sparse").await.unwrap().bytes().map(<[u8]>::len), Some(400_000_001));
    let in_script = run(&mut client, "EVAL return#redis.call('GET',KEYS[1]) 1 sparse").await;
    assert!(in_script.contains("`command_memory_bytes`"), "{in_script}");
    assert_eq!(client.run("GET n:7").await.unwrap().bytes(), Some(&value(7)[..]));
}

fn start_within(hosts: &mut Hosts, host: u8, limit: &MemoryLimit) {
    let deadline_ms = TIMEOUT.as_millis().to_string();
    hosts.spawn(host, limit.around(hosts.server(host).env("MIRAFT_PROXY_DEADLINE_MS", deadline_ms)));
}

#[tokio::test]
#[ignore = "runs alone for most of a minute"]
async fn three_servers_in_512_megabytes_serve_all_writers_of_the_longest_values_in_turn() {
    const WRITERS: u8 = 12;
    let Some(limits) = (0..3).map(|_| MemoryLimit::new(512 << 20)).collect::<Option<Vec<_>>>() else {
        return test_kit::skip("cannot create a control group");
    };
    let mut hosts = Hosts::new(3);
    (1..).zip(&limits).for_each(|(host, limit)| start_within(&mut hosts, host, limit));
    let mut reader = hosts.client(1).await;
    for (kilobytes, hosts_used) in [(36_000, 3), (7000, 1)] {
        let (long, served) = (Arc::new(value(0).repeat(kilobytes)), Arc::new(AtomicU8::new(0)));
        let mut writers = Vec::new();
        for number in 0..WRITERS {
            let mut client = hosts.client(number % hosts_used + 1).await;
            let (long, served) = (long.clone(), served.clone());
            // Each goes on until all have been served twice.
            writers.push(async move {
                for round in 1..30 {
                    let key = [b'a' + number];
                    let commands =
                        [encode([&b"SET"[..], &key, &long[round..]]), encode([&b"EXISTS"[..], &key])];
                    let replies = client.pipeline(&commands).await?;
                    assert_eq!(replies.iter().map(ToString::to_string).collect::<Vec<_>>(), ["OK", "1"]);
                    served.fetch_add(u8::from(round == 2), Relaxed);
                    if served.load(Relaxed) == WRITERS {
                        return io::Result::Ok(round);
                    }
                }
                panic!("another writer of {kilobytes} kB starves")
            });
        }
        // Within one task, the first writers would use up its budget of operations.
        let rounds = futures::future::try_join_all(writers.into_iter().map(tokio::spawn)).await.unwrap();
        let rounds: io::Result<Vec<_>> = rounds.into_iter().collect();
        let rounds = rounds.unwrap_or_else(|error| panic!("{error}\n{}", hosts.logs()));
        assert!(reader.run("GET a").await.unwrap().bytes() == Some(&long[rounds[0]..]), "{rounds:?}");
        println!("rounds of {kilobytes} kB: {rounds:?}");
    }
    for host in 1..=3 {
        play(&mut hosts.client(host).await, "DBSIZE => 12").await;
    }
}

#[tokio::test]
#[ignore = "runs alone for most of a minute"]
async fn three_servers_in_512_megabytes_store_long_keys_fields_and_members() {
    let Some(limits) = (0..3).map(|_| MemoryLimit::new(512 << 20)).collect::<Option<Vec<_>>>() else {
        return test_kit::skip("cannot create a control group");
    };
    let mut hosts = Hosts::new(3);
    (1..).zip(&limits).for_each(|(host, limit)| start_within(&mut hosts, host, limit));
    let mut client = hosts.client(1).await;
    let name = |number: u64, kilobytes| [value(0).repeat(kilobytes), number.to_string().into()].concat();
    // Runs a command in which `@` stands for the name.
    let call = async |client: &mut Connection, command: &str, name: &[u8]| {
        let words = command.split(' ').map(|word| if word == "@" { name } else { word.as_bytes() });
        client.call(words).await.unwrap().to_string()
    };
    for kilobytes in [20_000, 24_000, 28_000] {
        assert_eq!(call(&mut client, "SADD set @", &name(0, kilobytes)).await, "1");
        play(&mut client, "DEL set => 1").await;
    }
    for number in 0..10 {
        for command in ["SETNX @ 1", "SADD set @", "HSET hash @ 1"] {
            assert_eq!(call(&mut client, command, &name(number, 4000)).await, "1");
        }
    }
    hosts.kill(1);
    start_within(&mut hosts, 1, &limits[0]);
    let mut client = hosts.client(1).await;
    for (number, expected) in [(0, "1"), (7, "1"), (9, "1"), (10, "0")] {
        for command in ["DEL @", "SISMEMBER set @", "HDEL hash @"] {
            assert_eq!(call(&mut client, command, &name(number, 4000)).await, expected);
        }
    }
    for number in 0..16 {
        assert_eq!(call(&mut client, "SETNX @ 1", &name(number, 12_000)).await, "1");
    }
    // Once the page cache lacks the files, other threads read them.
    for table in tables(hosts.dir()) {
        let from = format!("if={}", table.display());
        Command::new("dd").args([&from, "iflag=nocache", "count=0"]).output().unwrap();
    }
    play(&mut client, "KEYS s* => [set]").await;
    let verified = miraft_tests::miraft(["cluster", "verify", "--meta", &hosts.meta(1)]);
    assert!(verified.is_ok(), "{verified:?}\n{}", hosts.logs());
    for host in 1..=3 {
        play(&mut hosts.client(host).await, "DBSIZE => 25\nSCARD set => 10\nHLEN hash => 7").await;
    }
}
