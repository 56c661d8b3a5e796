//! Tests single promises at the moment at which they are hardest to keep.

use std::time::Duration;

use miraft_tests::{
    cluster::metrics::{self, http_get},
    network::PREFIX,
    resp::{encode, play, run, send_all},
    wait,
};

use crate::machines::{
    ALL, DISK_BYTES, META_HTTP_PORT, Machines, STORAGE_HTTP_PORT, Setup, TIMEOUT, address, ask, connect,
    others,
};

// covers: R12
#[tokio::test]
async fn a_piped_read_does_not_see_the_write_after_it() {
    let Some(mut machines) = Machines::start(Setup::default()).await else { return };
    let leader = machines.leader().await;
    let [proxy, witness] = others(leader);
    let mut client = connect(proxy).await.unwrap();
    assert_eq!(run(&mut client, "RPUSH queue job").await, "1");
    machines.network.drop_packets(leader, &[], &[&format!("ip daddr {PREFIX}{proxy} tcp sport 7400")]);
    client.write(&[encode(["LRANGE", "queue", "0", "-1"]), encode(["DEL", "queue"])].concat()).await.unwrap();
    for count in 1..20 {
        assert_eq!(ask(witness, "INCR later").await, count.to_string());
    }
    machines.hosts.kill(leader);
    assert_eq!(
        [client.read().await, client.read().await].map(|reply| reply.unwrap().to_string()),
        ["[job]", "1"]
    );
}

// covers: O10
#[tokio::test]
async fn a_restarted_server_is_ready_only_once_the_next_may_stop() {
    let Some(mut machines) = Machines::start(Setup::default()).await else { return };
    for (port, http) in [(7400, STORAGE_HTTP_PORT), (7300, META_HTTP_PORT)] {
        machines.hosts.stop(3).await;
        assert_eq!(ask(1, "SET key value").await, "OK");
        machines.network.drop_packets(3, &[&format!("tcp dport {port}")], &[]);
        machines.boot(3);
        // The time is that for which the mistake would show.
        let is_ready = async || http_get(&address(3, http), "/readyz").await.is_ok();
        let early =
            tokio::time::timeout(Duration::from_secs(5), wait::until_true("it is ready", TIMEOUT, is_ready))
                .await;
        assert!(early.is_err(), "it is ready without port {port}\n{}", machines.hosts.logs());
        machines.network.repair(3);
        machines.wait_until_whole().await;
    }
    machines.hosts.kill(2);
    assert_eq!(ask(3, "APPEND key s").await, "6");
}

#[tokio::test]
async fn reads_go_on_when_all_disks_are_full_to_the_last_byte() {
    let Some(mut machines) = Machines::start(Setup { has_disks: true, ..Setup::default() }).await else {
        return;
    };
    let leader = machines.leader().await;
    let [first, second] = others(leader);
    let (mut reader, mut writer) = (connect(first).await.unwrap(), connect(first).await.unwrap());
    assert_eq!(run(&mut writer, "MSET key value spare 1").await, "OK");
    let writes = vec![encode(["SET", "other", "1"]); 500];
    for host in [leader, first, second] {
        machines.disk(host).leave(0);
        writer.pipeline(&writes).await.unwrap();
    }
    wait::until_true("writes are refused", TIMEOUT, async || {
        run(&mut writer, "SET other 1").await.contains("MISCONF")
    })
    .await;
    // These refusals would fill the log's segment if they were logged.
    for _ in 0..100 {
        assert!(
            writer.pipeline(&writes).await.unwrap().iter().all(|reply| reply.to_string().contains("MISCONF"))
        );
        assert_eq!(run(&mut reader, "GET key").await, "value");
    }
    assert_eq!(run(&mut writer, "DEL spare").await, "1");
    let leader = machines.leader().await;
    machines.hosts.kill(leader);
    assert_eq!(ask(others(leader)[0], "GET key").await, "value");
    ALL.iter().for_each(|&host| machines.disk(host).resize(DISK_BYTES));
    wait::until_true("writes work again", TIMEOUT, async || {
        ask(others(leader)[0], "SET other 2").await == "OK"
    })
    .await;
}

#[tokio::test]
async fn reads_and_deletions_over_groups_work_when_all_disks_are_full() {
    let variables = vec![("MIRAFT_META_GROUPS", "3"), ("MIRAFT_PROXY_DEADLINE_MS", "60000")];
    let Some(machines) = Machines::start(Setup { variables, has_disks: true, ..Setup::default() }).await
    else {
        return;
    };
    let mut client = connect(1).await.unwrap();
    play(&mut client, "MSET a 1 b 2 c 3 => OK\nSADD {a}s x y => 2\nSADD {b}s y z => 2").await;
    ALL.iter().for_each(|&host| machines.disk(host).leave(0));
    for write in ["SET a 1", "SET b 2", "SET c 3"] {
        let is_refused = async || run(&mut client, write).await.starts_with("-MISCONF");
        wait::until_true("writes are refused", TIMEOUT, is_refused).await;
    }
    assert!(run(&mut client, "MSET a 4 b 5").await.starts_with("-MISCONF"));
    play(&mut client, "MULTI => OK\nGET a => QUEUED\nGET b => QUEUED\nEXEC => [1 2]").await;
    play(&mut client, "SINTER {a}s {b}s => [y]\nDEL a b c => 3\nDBSIZE => 2\nFLUSHALL => OK\nDBSIZE => 0")
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn reads_go_on_when_all_disks_fill_while_the_logs_grow() {
    let Some(machines) = Machines::start(Setup { has_disks: true, ..Setup::default() }).await else { return };
    let mut reader = connect(1).await.unwrap();
    assert_eq!(run(&mut reader, "SET key value").await, "OK");
    // Nearly every second write needs a new segment.
    let write = encode(["SET", "large", &"x".repeat(1_500_000)]);
    // The last round is long enough for RocksDB's flushes to fail repeatedly.
    for seconds in [1, 1, 1, 7] {
        let mut writer = connect(1).await.unwrap();
        let (write, (written, mut count)) = (write.clone(), tokio::sync::watch::channel(0));
        let writing = tokio::spawn(async move {
            while writer.pipeline(std::slice::from_ref(&write)).await.unwrap()[0].to_string() == "OK" {
                written.send_modify(|count| *count += 1);
            }
        });
        count.wait_for(|count| *count >= 3).await.unwrap();
        std::thread::scope(|scope| {
            for disk in ALL.map(|host| machines.disk(host)) {
                scope.spawn(|| disk.leave(0));
            }
        });
        let mut pace = tokio::time::interval(Duration::from_millis(100));
        for _ in 0..10 * seconds + 10 {
            pace.tick().await;
            assert_eq!(run(&mut reader, "GET key").await, "value", "{}", machines.hosts.logs());
            assert_eq!(run(&mut reader, "STRLEN large").await, "1500000", "{}", machines.hosts.logs());
        }
        writing.abort();
        ALL.iter().for_each(|&host| machines.disk(host).resize(DISK_BYTES));
        wait::until_true("writes work again", TIMEOUT, async || ask(1, "SET other 2").await == "OK").await;
    }
    let logs = machines.hosts.logs();
    assert!(!logs.contains("no room for the next segment") && !logs.contains("replica failed"), "{logs}");
}

#[tokio::test]
async fn reads_do_not_wait_for_a_write_that_no_majority_has_room_for() {
    let Some(machines) = Machines::start(Setup { has_disks: true, ..Setup::default() }).await else { return };
    let leader = machines.leader().await;
    let (mut reader, mut writer) = (connect(leader).await.unwrap(), connect(leader).await.unwrap());
    assert_eq!(run(&mut writer, "MSET key value spare 1").await, "OK");

    // The followers hear heartbeats, but get the entry only once their disks are full.
    machines.network.drop_packets(leader, &[], &["tcp dport 7400 meta length > 1000"]);
    // A script that flushes a database is no job, and so has one long entry.
    let script = "redis.call('FLUSHDB') return redis.call('SET', KEYS[1], ARGV[1])";
    writer.write(&encode(["EVAL", script, "1", "key", &"x".repeat(5 << 20)])).await.unwrap();
    wait::until_true("the leader logs it", TIMEOUT, async || {
        metrics::sum(&address(leader, STORAGE_HTTP_PORT), "miraft_storage_group_log_bytes").await.unwrap()
            > 5 << 20
    })
    .await;
    others(leader).iter().for_each(|&host| machines.disk(host).leave(0));
    machines.network.repair(leader);
    assert_eq!(run(&mut reader, "STRLEN key").await, "5", "{}", machines.hosts.logs());
    assert!(writer.read().await.unwrap().to_string().starts_with('-'));

    // Whichever node leads now, writes are refused at once and deletions work.
    assert!(run(&mut writer, "SET key other").await.starts_with("-MISCONF"));
    wait::until_true("a deletion works", TIMEOUT, async || run(&mut writer, "DEL spare").await == "1").await;
    assert_eq!(run(&mut reader, "GET key").await, "value");
    ALL.iter().for_each(|&host| machines.disk(host).resize(DISK_BYTES));
    wait::until_true("writes work again", TIMEOUT, async || run(&mut writer, "SET key other").await == "OK")
        .await;

    // The reply of this short command makes an entry that no log has room for.
    assert_eq!(run(&mut writer, "WAIT 2 0").await, "2");
    ALL.iter().for_each(|&host| machines.disk(host).leave(0));
    let script = "redis.call('DEL', 'key') return string.rep('x', 30e6)";
    assert!(writer.call(["EVAL", script, "0"]).await.unwrap().to_string().starts_with('-'));
    assert_eq!(run(&mut reader, "GET key").await, "other", "{}", machines.hosts.logs());
    assert!(!machines.hosts.logs().contains("no room for the next segment"));
}

#[tokio::test]
async fn clients_behind_a_long_command_are_told_that_the_leader_is_busy() {
    let setup = Setup { variables: vec![("MIRAFT_PROXY_DEADLINE_MS", "6000")], ..Setup::default() };
    let Some(machines) = Machines::start(setup).await else { return };
    let mut sender = connect(1).await.unwrap();
    send_all(&mut sender, (0..25_000).map(|member| format!("ZADD set 1 {member}"))).await;
    // A transaction that only reads and has watched a key is no job, and so blocks its group.
    send_all(&mut sender, ["WATCH set", "MULTI"].map(str::to_owned)).await;
    let union = encode([vec!["ZUNION", "50000"], vec!["set"; 50_000]].concat());
    sender.write(&[union, encode(["EXEC"])].concat()).await.unwrap();
    let refusal = async |host: u8| {
        let refused = async || {
            Some(ask(host, "EXISTS other").await).filter(|reply| reply != "0").ok_or("it is answered")
        };
        wait::until("a read fails", TIMEOUT, refused).await
    };
    for refusal in futures::future::join_all(ALL.map(refusal)).await {
        assert!(refusal.starts_with("-BUSY"), "{refusal}\n{}", machines.hosts.logs());
    }
}
