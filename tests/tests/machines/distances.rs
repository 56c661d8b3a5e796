//! Machines that are far apart, with the default timeouts.

use std::time::{Duration, Instant};

use miraft_tests::{distance::Distance, network::Network, wait};

use crate::machines::{
    ALL, Machines, SPARE, Setup, TIMEOUT, address, ask, block, connect, others, try_to_operate,
};

fn separate(network: &Network, pairs: &[(u8, u8)], round_trip_ms: u64) -> Option<Vec<Distance>> {
    let distances: Result<Vec<_>, _> =
        pairs.iter().map(|&(one, other)| Distance::between(network, one, other)).collect();
    let distances =
        distances.inspect_err(|error| test_kit::skip(format_args!("no tunnel can be made: {error}"))).ok()?;
    distances.iter().for_each(|distance| distance.set(Duration::from_millis(round_trip_ms)));
    Some(distances)
}

async fn until_doctor_says(words: &str) {
    wait::until(words, TIMEOUT, async || {
        let said = try_to_operate("doctor").await.map_or_else(|said| said, |report| report.to_string());
        if said.contains(words) { Ok(()) } else { Err(said) }
    })
    .await;
}

#[tokio::test]
async fn a_leader_far_from_its_majority_hands_over() {
    let Some(machines) = Machines::start(Setup::default()).await else { return };
    let (far, since) = (machines.leader().await, Instant::now());
    let Some(_) = separate(&machines.network, &others(far).map(|near| (far, near)), 60) else { return };
    machines.leader_among(&others(far)).await;
    println!("a near machine leads after {:.1?}", since.elapsed());
    assert_eq!(ask(far, "INCR counter").await, "1");
    until_doctor_says("the longest round trips are").await;
    until_doctor_says(&format!("the server {} is far away", address(far, 7400))).await;
}

#[tokio::test]
async fn a_cluster_forms_and_fails_over_at_250_ms() {
    let Some(network) = Network::new(SPARE) else { return };
    let Some(distances) = separate(&network, &[(1, 2), (1, 3), (2, 3)], 250) else { return };
    // The secret costs each new connection further round trips.
    let variables = vec![
        ("MIRAFT_SERVER_CLUSTER_SECRET", "a secret of some length"),
        ("MIRAFT_SERVER_CLUSTER_SECRET_REQUIRED", "false"),
    ];
    let setup = Setup { variables, archive: Some(tempfile::tempdir().unwrap()), ..Setup::default() };
    let Some(mut machines) = Machines::start_in(network, setup).await else { return };
    let mut worker = block(1, "BLPOP jobs 0").await;
    for (count, host) in (1..=9).zip(ALL.into_iter().cycle()) {
        let since = Instant::now();
        assert_eq!(ask(host, "INCR counter").await, count.to_string());
        println!("a write at machine {host}: {:.2?}", since.elapsed());
    }
    assert_eq!(ask(2, "RPUSH jobs job").await, "1");
    assert_eq!(worker.read().await.unwrap().items()[1].text(), "job");
    let (dead, since) = (machines.leader().await, Instant::now());
    machines.hosts.kill(dead);
    wait::until_true("it is served again", TIMEOUT, async || {
        ask(others(dead)[0], "GET counter").await == "9"
    })
    .await;
    println!("the failover: {:.1?}", since.elapsed());
    machines.operate("cluster namespaces add changed").await;
    // The rest takes a minute.
    if test_kit::by_tier(true, false) {
        return;
    }
    machines.boot(dead);
    machines.wait_until_whole().await;
    for words in ["cluster grow --groups 2 --yes", "backup now"] {
        let since = Instant::now();
        machines.operate(words).await;
        println!("{words}: {:.1?}", since.elapsed());
    }
    assert_eq!(ask(dead, "GET counter").await, "9");

    distances.iter().for_each(|distance| distance.set(Duration::from_millis(330)));
    until_doctor_says("round trips are too long").await;
}

#[tokio::test]
#[ignore = "has the default deadline, which needs an idle machine"]
async fn transfers_over_three_groups_succeed_at_250_ms() {
    let Some(network) = Network::new(SPARE) else { return };
    let Some(_distances) = separate(&network, &[(1, 2), (1, 3), (2, 3)], 250) else { return };
    let setup = Setup { variables: vec![("MIRAFT_META_GROUPS", "3")], ..Setup::default() };
    let Some(_machines) = Machines::start_in(network, setup).await else { return };
    for (host, write) in ALL.into_iter().zip(["MSET a 1 b 1 c 1", "MSET b 1 c 1 a 1", "MSET c 1 a 1 b 1"]) {
        wait::until_true("all groups serve", TIMEOUT, async || ask(host, write).await == "OK").await;
    }
    // Each of twelve accounts pays one client and is paid by another.
    let account = |number: usize| format!("{}{}", ["{a}", "{b}", "{c}"][number % 3], number % 4);
    let script = "redis.call('DECR', KEYS[1]) redis.call('INCR', KEYS[2]) return 1";
    let clients = (0..12usize).map(|number| async move {
        let mut client = connect(ALL[number / 4]).await.unwrap();
        let [from, to] = [number, number + 4].map(account);
        for _ in 0..2 {
            let since = Instant::now();
            let reply = client.call(["EVAL", script, "2", from.as_str(), to.as_str()]).await.unwrap();
            println!("from {from} to {to}: {:.1?}", since.elapsed());
            assert_eq!(reply.to_string(), "1");
        }
    });
    futures::future::join_all(clients).await;
    for number in 0..12 {
        assert_eq!(ask(1, &format!("GET {}", account(number))).await, "0");
    }
}
