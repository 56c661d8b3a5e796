//! Switches back and forth under writes, random faults and mass expiry.

use std::{process::Stdio, time::Duration};

use daemon::env::Env;
use datatypes::Random;
use miraft_tests::{
    resp::{encode, play, run},
    wait,
};
use tokio::time::sleep;

use super::{Region, TIMEOUT, Writer, command, count_whole, servers, while_writing};

/// The script that makes 1000 keys which expire at one time.
const FILL: &str = "for at = 1, 1000 do redis.call('SET', ARGV[1] .. at, 1, 'PXAT', ARGV[2]) end";

/// Lets many keys expire at one moment, and just after them a counter, a list and a field with the number of the `round`.
async fn expire_many(origin: &Region, round: usize) {
    origin.until_reply(1, "SET ready 1", "OK").await;
    let (mut client, scripts) = (origin.hosts.client(1).await, test_kit::by_tier(10, 100));
    let when_ms = Env::real().clock.now_ms() + 1500;
    let fill = |at: u32| encode(["EVAL", FILL, "0", &format!("mass:{at}:"), &when_ms.to_string()]);
    let last_ms = when_ms + 1;
    let own = [
        format!("SET counter{round} 7 PXAT {last_ms}"),
        format!("RPUSH list{round} old"),
        format!("PEXPIREAT list{round} {last_ms}"),
        format!("HSET hash{round} field 7 lasting 1"),
        format!("HPEXPIREAT hash{round} {last_ms} FIELDS 1 field"),
    ];
    let commands = Vec::from_iter(own.iter().map(|it| encode(it.split(' '))).chain((0..scripts).map(fill)));
    assert!(client.pipeline(&commands).await.unwrap().iter().all(|reply| reply.error().is_none()));
    origin.until_reply(1, &format!("EXISTS counter{round}"), "0").await;
}

/// Starts a switch, and lets a random fault hit it at a random step.
async fn disturbed_switch(to: &mut Region, from: &mut Region, random: &mut Random) {
    let mut switch = command(&format!("standby switch --to {}", to.at(1)));
    let mut switch = switch.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    // Half of the faults come within the pause, which is short.
    if random.below(2) == 0 {
        let mut client = from.hosts.client(1).await;
        while run(&mut client, "SET probe 1").await == "OK" && switch.try_wait().unwrap().is_none() {}
        sleep(Duration::from_millis(random.below(40))).await;
    } else {
        sleep(Duration::from_millis(random.below(600))).await;
    }
    let region = if random.below(2) == 0 { to } else { from };
    let host = 1 + random.below(region.count.into()) as u8;
    match random.below(4) {
        0 => switch.kill().await.unwrap(),
        1 => {
            region.hosts.kill(host);
            region.start_host(host);
        }
        2 => {
            region.kill_all();
            region.start_all();
        }
        _ => {
            region.hosts.signal(host, "STOP");
            sleep(Duration::from_millis(random.below(3000))).await;
            region.hosts.signal(host, "CONT");
        }
    }
    switch.wait().await.unwrap();
}

// covers: R13
#[tokio::test]
async fn switches_with_faults_and_mass_expiry_lose_no_acknowledged_write() {
    let (count, rounds) = test_kit::by_tier((1, 4), (3, 100));
    let (mut from, mut to) = tokio::join!(Region::start(count), Region::start(count));
    to.follow(&from).await;
    let seed = Env::real().entropy.next_u64();
    println!("the faults have the seed {seed}");
    let (mut random, writer, all) = (Random::new(seed), Writer::default(), servers(&[&from, &to]));
    let switches = async {
        for round in 0..rounds {
            writer.until_more().await;
            expire_many(&from, round).await;
            if round % 3 == 0 {
                to.standby(&format!("follow {} --replace --yes", from.url())).await.unwrap();
            }
            disturbed_switch(&mut to, &mut from, &mut random).await;
            wait::until("the switch succeeds", TIMEOUT, async || {
                let said = to.standby("switch").await;
                assert!(!format!("{said:?}").contains("would lose data"), "{said:?}");
                said
            })
            .await;
            to.until_reply(1, "SET ready 1", "OK").await;
            let writes = "INCR counter# => 1\nRPUSH list# new => 1\nHINCRBY hash# field 1 => 1";
            play(&mut to.hosts.client(1).await, &writes.replace('#', &round.to_string())).await;
            std::mem::swap(&mut from, &mut to);
        }
    };
    while_writing(&writer, all, switches).await;
    to.standby("switch").await.unwrap();
    for region in [from, to] {
        let mut client = region.hosts.client(1).await;
        assert!(count_whole(&mut client).await >= writer.acknowledged.get());
        for round in 0..rounds {
            let reads = "GET counter# => 1\nLRANGE list# 0 -1 => [new]\nHGET hash# field => 1";
            play(&mut client, &reads.replace('#', &round.to_string())).await;
        }
    }
}
