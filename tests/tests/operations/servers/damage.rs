//! Damages the files of servers, and checks that a majority heals them and that nothing is deleted without one.

use std::{cell::Cell, path::PathBuf, time::Duration};

use miraft_tests::{
    cluster::metrics::http_get,
    damage::{Harm, files, kinds},
    hosts::Hosts,
    resp::{Connection, encode, run},
    rng::Rng,
    wait,
};

use super::support::{TIMEOUT, ask, leader, until_doctor_says, until_healthy, until_logged, until_members};

const KEYS: u64 = 2000;
const TABLE: &str = "storage/groups///.sst";

/// Starts a server that keeps little in memory and in its log.
fn start(hosts: &mut Hosts, host: u8) {
    let mut server = hosts.server(host);
    let small =
        [("BLOCK_CACHE_BYTES", "64KiB"), ("DELTA_BYTES", "64KiB"), ("CHECKPOINT_LOG_BYTES", "512KiB")];
    for (option, value) in
        small.into_iter().chain([("LOG_SEGMENT_BYTES", "512KiB"), ("LOG_KEEP_ENTRIES", "1")])
    {
        server.env(format!("MIRAFT_STORAGE_{option}"), value);
    }
    let archive = hosts.dir().join("archive");
    std::fs::create_dir_all(&archive).unwrap();
    server
        .env("MIRAFT_STORAGE_ARCHIVE", archive)
        .env("MIRAFT_META_HTTP_LISTEN", format!("{}:9300", hosts.address(host)));
    hosts.spawn(host, server);
}

/// Returns 1000 bytes that do not compress.
fn value(number: u64) -> Vec<u8> {
    let mut random = datatypes::Random::new(number);
    (0..125).flat_map(|_| random.next_u64().to_le_bytes()).collect()
}

/// Starts `count` servers, whose keys are then in tables.
async fn filled(count: u8) -> Hosts {
    let mut hosts = Hosts::new(count);
    (1..=count).for_each(|host| start(&mut hosts, host));
    let sets: Vec<_> =
        (0..KEYS).map(|number| encode([b"SET".to_vec(), number.to_string().into(), value(number)])).collect();
    let replies = hosts.client(1).await.pipeline(&sets).await.unwrap();
    assert_eq!(replies.iter().find_map(|reply| reply.error()), None);
    until_verified(&hosts, 1).await;
    hosts
}

async fn until_verified(hosts: &Hosts, host: u8) {
    let verify = async || {
        ask(hosts, host, "cluster verify").map_err(|said| format!("{said}\n{}", super::support::logs(hosts)))
    };
    wait::until("all replicas are equal", TIMEOUT, verify).await;
}

/// Reads these keys, checks their values, and returns the errors.
async fn read(client: &mut Connection, numbers: std::ops::Range<u64>) -> Vec<String> {
    let gets: Vec<_> = numbers.clone().map(|number| encode(["GET", &number.to_string()])).collect();
    let replies = numbers.zip(client.pipeline(&gets).await.unwrap());
    let wrong = replies.filter(|(number, reply)| reply.bytes() != Some(&value(*number)));
    wrong
        .map(|(number, reply)| reply.error().unwrap_or_else(|| panic!("{number} is wrong")).to_owned())
        .collect()
}

/// Flips a bit in the largest table of a host, and returns that file.
fn damage_table(hosts: &Hosts, host: u8) -> PathBuf {
    let tables = kinds(&hosts.data_dir(host)).remove(TABLE).unwrap();
    let table = tables.into_iter().max_by_key(|table| table.metadata().map_or(0, |it| it.len())).unwrap();
    Harm::MIDDLE_BIT.inflict(&table);
    table
}

/// Changes one value in the database of a stopped server, with valid checksums.
fn plant_difference(hosts: &Hosts, host: u8) {
    let table = &kinds(&hosts.data_dir(host))[TABLE][0];
    let db = rocksdb::DB::open(&rocksdb::Options::default(), table.parent().unwrap()).unwrap();
    let (key, mut stored) = db
        .iterator(rocksdb::IteratorMode::Start)
        .flatten()
        .find(|(_, stored)| stored.ends_with(&value(7)))
        .unwrap();
    stored[500] ^= 1;
    db.put(key, stored).unwrap();
    db.flush().unwrap();
}

// covers: R11
#[tokio::test]
async fn clients_and_backups_pass_a_damaged_leader_by_and_it_is_rebuilt() {
    let hosts = filled(3).await;
    for by_backup in [false, true] {
        let host = leader(&hosts, 1).await;
        let table = damage_table(&hosts, host);
        match by_backup {
            true => drop(ask(&hosts, host, "backup now").unwrap()),
            false => assert_eq!(read(&mut hosts.client(host).await, 0..KEYS).await, [""; 0]),
        }
        until_doctor_says(&hosts, host, &["was replaced", table.file_name().unwrap().to_str().unwrap()])
            .await;
        until_healthy(&hosts, host).await;
        let aside = table.ancestors().nth(2).unwrap().with_extension("damaged");
        assert!(files(&aside).iter().any(|file| file.file_name() == table.file_name()));
        until_verified(&hosts, host).await;
        wait::until_true("the old files are deleted", TIMEOUT, async || !aside.exists()).await;
    }
    let mut metrics = String::new();
    for host in 1..=3 {
        metrics += &http_get(&format!("{}:9300", hosts.address(host)), "/metrics").await.unwrap();
    }
    assert!(
        metrics.contains("\nmiraft_cluster_rebuilt_replicas 2")
            && metrics.contains("\nmiraft_cluster_damaged_replicas 0")
    );
}

// covers: R11
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_file_heals_while_the_other_machines_serve() {
    let (mut hosts, mut rng) = (filled(3).await, Rng::new(1, "damage"));
    let mut all: Vec<String> =
        ["storage/log", "meta/log", "storage/groups///MANIFEST-", TABLE].map(String::from).into();
    if test_kit::by_tier(false, true) {
        // Meta writes its first checkpoint after a thousand changes.
        let changes = (0..1100).map(|number| format!("CONFIG SET lfu-log-factor {number}"));
        miraft_tests::resp::send_all(&mut hosts.client(1).await, changes).await;
        all.extend(kinds(&hosts.data_dir(1)).into_keys());
    }
    let mut count = 0;
    for (round, kind) in all.iter().cycle().take(test_kit::by_tier(4, 200)).enumerate() {
        let (host, harm, is_running) = (1 + rng.below(3) as u8, Harm::random(&mut rng), rng.one_in(2));
        let (other, is_healed) = (host % 3 + 1, Cell::new(false));
        let mut client = hosts.client(other).await;
        let serve = async {
            while !is_healed.get() {
                let first = count * 50 % KEYS;
                assert_eq!(read(&mut client, first..first + 50).await, [""; 0]);
                count += 1;
                assert_eq!(run(&mut client, "INCR count").await, count.to_string());
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let heal = async {
            if !is_running {
                hosts.kill(host);
            }
            let file = kinds(&hosts.data_dir(host)).get(kind).map(|files| rng.pick(files).clone());
            eprintln!("{round}: {harm:?} in {file:?}, running: {is_running}");
            file.iter().for_each(|file| harm.inflict(file));
            if !is_running {
                start(&mut hosts, host);
            }
            until_verified(&hosts, other).await;
            until_members(&hosts, &[1, 2, 3], &[]).await;
            until_healthy(&hosts, other).await;
            is_healed.set(true);
        };
        tokio::join!(serve, heal);
    }
}

#[tokio::test]
async fn a_planted_difference_is_found_by_the_scheduled_check() {
    let mut hosts = filled(3).await;
    for host in 1..=3 {
        hosts.stop(host).await;
    }
    plant_difference(&hosts, 2);
    for host in 1..=3 {
        let mut server = hosts.server(host);
        server.env("MIRAFT_META_VERIFY_INTERVAL_S", "2");
        hosts.spawn(host, server);
    }
    until_logged(&hosts, 2, "rebuilds the replica (its data differs").await;
    until_verified(&hosts, 1).await;
    assert_eq!(read(&mut hosts.client(2).await, 0..KEYS).await, [""; 0]);
}

#[tokio::test]
async fn damage_on_a_majority_stops_the_group_and_deletes_nothing() {
    let mut hosts = filled(3).await;
    for host in 1..=3 {
        hosts.stop(host).await;
    }
    let stored = |hosts: &Hosts| [1, 2].map(|host| kinds(&hosts.data_dir(host)).remove(TABLE));
    let before = stored(&hosts);
    for (host, harm) in [(1, Harm::MIDDLE_BIT), (2, Harm::Cut { place: 300 })] {
        kinds(&hosts.data_dir(host))["storage/groups///MANIFEST-"].iter().for_each(|file| harm.inflict(file));
    }
    (1..=3).for_each(|host| start(&mut hosts, host));
    let on = |host: u8| format!("on {}:7400 is damaged", hosts.address(host));
    until_doctor_says(&hosts, 3, &[&on(1), &on(2), "nothing is deleted", "miraft recover"]).await;
    assert!(ask(&hosts, 3, "cluster verify").unwrap_err().contains("damaged"));
    assert_eq!(stored(&hosts), before);

    hosts.stop(3).await;
    miraft_tests::miraft([
        "recover",
        hosts.data_dir(3).to_str().unwrap(),
        "--write",
        "--yes",
        "--meta",
        &hosts.meta(1),
    ])
    .unwrap();
    start(&mut hosts, 3);
    assert_eq!(read(&mut hosts.client(3).await, 0..KEYS).await, [""; 0]);
    until_healthy(&hosts, 3).await;
}

#[tokio::test]
async fn a_lone_server_survives_its_small_files_and_names_a_damaged_large_one() {
    let mut hosts = filled(1).await;
    hosts.stop(1).await;
    for (kind, files) in kinds(&hosts.data_dir(1)) {
        if kind.ends_with(".json")
            || ["storage/groups//CURRENT", "storage/groups//REPLICA"].contains(&kind.as_str())
        {
            Harm::MIDDLE_BIT.inflict(&files[0]);
        }
    }
    start(&mut hosts, 1);
    let mut client = hosts.client(1).await;
    assert_eq!(read(&mut client, 0..KEYS).await, [""; 0]);

    let table = damage_table(&hosts, 1);
    let name = table.file_name().unwrap().to_str().unwrap();
    assert!(ask(&hosts, 1, "cluster verify").unwrap_err().contains(name));
    until_doctor_says(&hosts, 1, &[name, "miraft backup restore"]).await;
    assert!((1..100).contains(&read(&mut client, 0..KEYS).await.len()), "the other keys are still served");

    hosts.kill(1);
    let segment = kinds(&hosts.data_dir(1))["storage/log"][0].clone();
    Harm::Flip { place: 10, bit: 0 }.inflict(&segment);
    start(&mut hosts, 1);
    until_doctor_says(&hosts, 1, &[segment.file_name().unwrap().to_str().unwrap(), "miraft backup restore"])
        .await;
    assert!(table.exists() && segment.exists());
}
