//! Runs the commands of the manual's page on two clusters of three servers with different passwords, and a switch over TLS.

use miraft_tests::{
    cluster::metrics::http_get,
    hosts::Hosts,
    miraft,
    resp::{Connection, encode, play, run, send_all},
    wait,
};

use super::{Region, TIMEOUT, Writer, command, count_whole, json, said, servers};
use crate::servers::support::{ask, expect, flat};

const PAGE: &str = "docs/operating/standby.md";
const LIBRARY: &str = "#!lua name=shop\nredis.register_function{function_name='price', callback=function() return 7 end, flags={'no-writes'}}";
/// Writes of each type, and of each form that the journal gives a command.
pub(super) const WRITES: &str = "SET text@ value EX 9000|HSET doc:@ tag t@|HEXPIRE doc:@ 9000 FIELDS 1 tag|RPUSH list@ a b|SADD set@ a b c|\
    SPOP set@|ZADD ranks@ 1.5 a|XADD events@ * f v|XGROUP CREATE events@ g 0|XREADGROUP GROUP g c STREAMS events@ >|\
    JSON.SET json@ $ {\"a\":[1]}|BF.ADD bloom@ a|VADD vectors@ VALUES 2 0.1 0.7 a|PFADD visitors@ a|INCRBYFLOAT float@ 0.1|\
    SELECT 3|SET elsewhere@ 3|SELECT 0";
const READS: &str = "GET text@|PEXPIRETIME text@|HGETALL doc:@|HPEXPIRETIME doc:@ FIELDS 1 tag|LRANGE list@ 0 -1|SORT_RO set@ ALPHA|\
    ZRANGE ranks@ 0 -1 WITHSCORES|XRANGE events@ - +|XPENDING events@ g|JSON.GET json@|BF.EXISTS bloom@ a|VEMB vectors@ a|\
    PFCOUNT visitors@|GET float@|FT.SEARCH docs @tag:{t#} NOCONTENT|SELECT 3|GET elsewhere@|SELECT 0|ACL LIST|FUNCTION LIST WITHCODE";

async fn client(region: &Region, password: &str) -> Connection {
    wait::until("it takes the password", TIMEOUT, async || {
        let mut client = Connection::open(&region.at(2)).await.map_err(|error| error.to_string())?;
        // A server that has just started closes the connections that it took before it knew its users.
        let mut ask = async |command: &str| {
            client.run(command).await.map_or_else(|it| it.to_string(), |it| it.to_string())
        };
        let (reply, count) = (ask(&format!("AUTH {password}")).await, ask("EXISTS count").await);
        if reply == "OK" && count.len() == 1 { Ok(client) } else { Err(reply + &count) }
    })
    .await
}

async fn write_all_types(client: &mut Connection, round: u8) {
    send_all(client, WRITES.replace('@', &round.to_string()).split('|').map(str::to_owned)).await;
}

async fn until_equal(one: &mut Connection, other: &mut Connection, round: u8) {
    let reads = READS.replace("@tag", "%").replace(['@', '#'], &round.to_string()).replace('%', "@tag");
    for read in reads.split('|') {
        let expected = one.run(read).await.unwrap();
        assert!(expected.first_error().is_none() && !flat(&expected).is_empty(), "{read}: {expected}");
        wait::until(read, TIMEOUT, async || {
            let found = run(other, read).await;
            if found == expected.to_string() { Ok(()) } else { Err(format!("{found}, not {expected}")) }
        })
        .await;
    }
}

/// Makes a certificate for all servers of two clusters. Returns its directory, and the variables that name it.
fn certificates(east: &Hosts, west: &Hosts) -> (String, Vec<(&'static str, String)>) {
    let dir = east.dir().join("certs").display().to_string();
    miraft(["certs", "--dir", &dir, "--hosts", &format!("{},{}", east.join(), west.join())]).unwrap();
    let variables = vec![
        ("MIRAFT_PROXY_TLS_CERT_FILE", format!("{dir}/server.crt")),
        ("MIRAFT_PROXY_TLS_KEY_FILE", format!("{dir}/server.key")),
    ];
    (dir, variables)
}

fn now_ms() -> u64 {
    daemon::env::Env::real().clock.now_ms()
}

// covers: R13
#[tokio::test]
async fn the_commands_of_the_page_switch_twice_and_survive_a_disaster() {
    let (east, west) = (Hosts::new(3), Hosts::new(3));
    let (dir, mut variables) = certificates(&east, &west);
    variables.extend([
        ("MIRAFT_PROXY_CLUSTER_LISTENER_TLS", "optional".to_owned()),
        ("MIRAFT_PROXY_PLAIN_LISTENER_TLS", "optional".to_owned()),
        ("MIRAFT_PROXY_TLS_AUTH_CLIENTS", "no".to_owned()),
    ]);
    let (mut east, west) =
        tokio::join!(Region::start_with(east, 3, variables.clone()), Region::start_with(west, 3, variables));
    let addresses =
        [("east1:6379", east.at(1)), ("west1:6379", west.at(1)), ("ca.crt", format!("{dir}/ca.crt"))];
    let page = test_kit::repository_text(PAGE);
    let mut lines = page.lines().filter_map(|line| line.strip_prefix("miraft ")).map(|line| {
        addresses.iter().fold(line.to_owned(), |line, (name, address)| line.replace(name, address))
    });
    let run_line = async |line: &str, password: &str| {
        let mut command = command(line);
        command.env("REDISCLI_AUTH", password);
        if password != "east" {
            command.env("MIRAFT_ORIGIN_PASSWORD", "east");
        }
        said(command).await
    };
    play(&mut west.hosts.client(1).await, "CONFIG SET requirepass west => OK").await;
    let mut at_east = east.hosts.client(2).await;
    play(&mut at_east, "CONFIG SET requirepass east => OK\nACL SETUSER shop on >shop ~* +@all => OK").await;
    play(&mut at_east, "FT.CREATE idx PREFIX 1 doc: SCHEMA tag TAG => OK\nFT.ALIASADD docs idx => OK").await;
    assert_eq!(at_east.call(["FUNCTION", "LOAD", LIBRARY]).await.unwrap().text(), "shop");
    write_all_types(&mut at_east, 1).await;

    let writer = Writer::default();
    let all = servers(&[&east, &west]);
    let planned = async {
        writer.until_more().await;
        run_line(&lines.next().unwrap(), "west").await.unwrap();
        assert!(run_line(&lines.next().unwrap(), "east").await.unwrap().contains("s behind"));
        let mut at_west = client(&west, "shop shop").await;
        until_equal(&mut at_east, &mut at_west, 1).await;
        play(&mut at_west, "FCALL_RO price 0 => 7").await;
        let refused = [
            "SET a 1",
            "ACL SETUSER own",
            "CONFIG SET requirepass own",
            "FUNCTION DELETE shop",
            "FT.DROPINDEX idx",
        ];
        expect(&mut at_west, &refused.map(|command| (command, "READONLY"))).await;
        wait::until("the lag is shown", TIMEOUT, async || {
            let status = ask(&west.hosts, 1, "status")?;
            let mut metrics = String::new();
            for host in 1..=3 {
                metrics +=
                    &http_get(&format!("{}:8080", west.hosts.address(host)), "/metrics").await.unwrap();
            }
            let line = metrics.lines().find(|line| line.starts_with("miraft_cluster_standby_lag_seconds{"));
            let lag = line.and_then(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
            let is_shown = lag.is_some_and(f64::is_finite) && status["summary"]["standby"]["lag_ms"].is_u64();
            if is_shown { Ok(()) } else { Err(format!("{line:?} {}", status["summary"])) }
        })
        .await;

        play(
            &mut at_east,
            "ACL SETUSER late on >late ~* +get => OK\nFT.CREATE late PREFIX 1 late: SCHEMA n NUMERIC => OK",
        )
        .await;
        write_all_types(&mut at_east, 2).await;
        let (mut subscriber, mut worker) = (client(&east, "east").await, client(&east, "east").await);
        run(&mut subscriber, "SUBSCRIBE news").await;
        worker.write(&encode(["BLPOP", "jobs", "0"])).await.unwrap();
        run_line(&lines.next().unwrap(), "east").await.unwrap();
        subscriber.closed().await.unwrap();
        assert!(worker.read().await.unwrap().error().is_some_and(|error| error.starts_with("READONLY")));
        expect(&mut at_east, &[("SET a 1", "READONLY")]).await;
        until_equal(&mut at_east, &mut at_west, 2).await;
        play(&mut at_west, "ACL DELUSER late => 1\nFT.DROPINDEX late => OK").await;
        let changed = LIBRARY.replace("price", "cost");
        assert_eq!(at_west.call(["FUNCTION", "LOAD", "REPLACE", &changed]).await.unwrap().text(), "shop");
        write_all_types(&mut at_west, 3).await;
        writer.until_more().await;
        run_line(&lines.next().unwrap(), "east").await.unwrap();
        until_equal(&mut at_west, &mut at_east, 3).await;
        play(&mut at_east, "FT._LIST => [idx]\nFCALL_RO cost 0 => 7").await;
        assert_eq!((east.copies_sent(), west.copies_sent()), (1, 0));

        let mut acknowledged = Vec::new();
        for _ in 0..10 {
            acknowledged.push((writer.until_more().await, now_ms()));
        }
        east.kill_all();
        acknowledged
    };
    let acknowledged = tokio::select! {
        acknowledged = planned => acknowledged,
        never = writer.write(all, Some("east")) => never,
    };

    let promoted = run_line(&lines.next().unwrap(), "east").await.unwrap();
    let time = promoted.rsplit("acknowledged by ").next().and_then(|rest| rest.split(" (").next()).unwrap();
    let mut date = tokio::process::Command::new("date");
    date.args(["+%s%3N", "-d", time]);
    let time_ms: u64 = said(date).await.unwrap().trim().parse().unwrap();
    let mut at_west = client(&west, "east").await;
    let count = count_whole(&mut at_west).await;
    assert!(acknowledged.iter().all(|&(written, at_ms)| at_ms > time_ms || written <= count), "{promoted}");
    play(&mut at_west, "SET only west => OK").await;

    east.start_all();
    let mut at_east = client(&east, "east").await;
    expect(&mut at_east, &[("SET only east", "READONLY")]).await;
    let back = lines.next().unwrap();
    let refusal = run_line(&back.replace("--replace", ""), "east").await.unwrap_err();
    assert!(refusal.contains("would lose its") && refusal.contains("--replace"), "{refusal}");
    play(&mut at_east, "GET only => nil").await;
    run_line(&back, "east").await.unwrap();
    play(&mut at_east, "GET only => west").await;
    until_equal(&mut at_west, &mut at_east, 3).await;
    assert_eq!((count_whole(&mut at_east).await, lines.next()), (count, None));

    let trail = miraft(["audit", "--json", "--meta", &east.hosts.meta(1)]).unwrap();
    let acts = ["fence, for miraft standby switch", "for miraft standby follow", "miraft-standby-"];
    assert!(acts.iter().all(|act| trail.contains(act)), "{trail}");
    assert!(miraft(["audit", "promote", "--meta", &west.hosts.meta(1)]).unwrap().contains("standby promote"));
}

#[tokio::test]
async fn clusters_that_demand_certificates_follow_each_other() {
    let (east, west) = (Hosts::new(1), Hosts::new(1));
    let (dir, mut variables) = certificates(&east, &west);
    variables.extend([
        ("MIRAFT_PROXY_PLAIN_LISTENER_TLS", "yes".to_owned()),
        ("MIRAFT_PROXY_TLS_CA_CERT_FILE", format!("{dir}/ca.crt")),
    ]);
    let (east, west) =
        tokio::join!(Region::start_with(east, 1, variables.clone()), Region::start_with(west, 1, variables));
    let standby = async |words: &str, at: &Region| {
        let tls = format!("--tls --cacert {dir}/ca.crt --cert {dir}/client.crt --key {dir}/client.key");
        said(command(&format!("standby {words} --to {} {tls}", at.hosts.plain(1)))).await
    };
    let follow = format!("follow rediss://{} --origin-cacert {dir}/ca.crt", east.hosts.plain(1));
    assert!(standby(&follow, &west).await.unwrap_err().contains("--origin-cert"));
    standby(&format!("{follow} --origin-cert {dir}/client.crt --origin-key {dir}/client.key"), &west)
        .await
        .unwrap();
    assert!(west.standby("switch").await.unwrap_err().contains("would lose its encryption"));
    for (count, (from, to)) in (1..).zip([(&east, &west), (&west, &east)]) {
        assert_eq!(run(&mut from.hosts.client(1).await, "INCR count").await, count.to_string());
        standby("switch", to).await.unwrap();
        assert!(
            json(standby("status --json", from).await)["origin"].as_str().unwrap().starts_with("rediss://")
        );
    }
}
