//! Tests that a busy cluster is slow but gives no error, that it is fair, and that it shows who keeps it busy.

use std::{cell::Cell, convert::Infallible, time::Instant};

use futures::future::join_all;
use miraft_tests::{
    cluster::metrics::http_get,
    hosts::Hosts,
    resp::{Connection, encode, play, run, send_all},
    wait,
};

use super::support::{TIMEOUT, ask, until_doctor_says};

/// A script that takes about a tenth of a millisecond.
const WORK: [&str; 4] = ["EVAL", "for i = 1, 100 do redis.call('INCR', KEYS[1]) end", "1", "count"];
const DEADLINE_MS: u128 = 4000;

async fn start(count: u8, variables: &[(&str, &str)]) -> Hosts {
    let mut hosts = Hosts::new(count);
    for host in 1..=count {
        let mut command = hosts.server(host);
        command
            .envs(variables.iter().copied())
            .args(["--http-listen", &format!("{}:8080", hosts.address(host))]);
        hosts.spawn(host, command);
    }
    for host in 1..=count {
        hosts.wait_for_vote(host).await;
    }
    hosts
}

/// Creates a user that may do everything, and returns a connection of it to each of these hosts.
async fn log_in(hosts: &Hosts, user: &str, at: impl IntoIterator<Item = u8>) -> Vec<Connection> {
    play(&mut hosts.client(1).await, &format!("ACL SETUSER {user} on >secret ~* &* +@all => OK")).await;
    let mut clients = Vec::new();
    for host in at {
        let mut client = hosts.client(host).await;
        play(&mut client, &format!("AUTH {user} secret => OK")).await;
        clients.push(client);
    }
    clients
}

/// Keeps a pipeline of scripts under way on each connection, and counts their replies.
async fn work(clients: Vec<Connection>, depth: usize, done: &Cell<usize>) -> Infallible {
    let pipeline = vec![encode(WORK); depth];
    let repeat = async |mut client: Connection| loop {
        let replies = client.pipeline(&pipeline).await.unwrap();
        assert_eq!(replies.iter().find_map(|reply| reply.error()), None);
        done.update(|done| done + depth);
    };
    join_all(clients.into_iter().map(repeat)).await.pop().unwrap()
}

// covers: R16
#[tokio::test]
async fn commands_that_queue_for_longer_than_the_deadline_get_their_replies() {
    for groups in ["1", "3"] {
        let deadline_ms = DEADLINE_MS.to_string();
        let hosts =
            start(3, &[("MIRAFT_PROXY_DEADLINE_MS", &deadline_ms), ("MIRAFT_META_GROUPS", groups)]).await;
        let mut clients = join_all([1, 2, 3].map(|host| hosts.client(host))).await;
        send_all(&mut clients[0], ["a", "b"].map(|key| format!("SET {{k}}{key} {}", key.repeat(3000)))).await;
        let compare = encode(["LCS", "{k}a", "{k}b", "LEN"]);
        let mut shortest_us = u128::MAX;
        for _ in 0..10 {
            let begun = Instant::now();
            clients[0].pipeline(std::slice::from_ref(&compare)).await.unwrap();
            shortest_us = shortest_us.min(begun.elapsed().as_micros());
        }
        // Each transaction takes the leader at least most of a deadline, and all arrive at once.
        let mut commands = vec![encode(["MULTI"]), encode(["INCR", "{k}n"])];
        commands.extend(vec![compare; (DEADLINE_MS * 800 / shortest_us) as usize]);
        commands.extend([
            encode(["EXEC"]),
            encode(["MSET", "{k}x", "1", "b", "1", "c", "1"]),
            encode(["GET", "{k}n"]),
        ]);
        for replies in join_all(clients.iter_mut().map(|client| client.pipeline(&commands))).await {
            let replies = replies.unwrap();
            assert_eq!(replies.iter().find_map(|reply| reply.error()), None, "{}", hosts.logs());
        }
        assert_eq!(run(&mut clients[1], "GET {k}n").await, "3");
    }
}

/// Returns a script that counts in its keys, and takes so many milliseconds.
fn counting_script(ms: u64) -> String {
    format!(
        "for _, key in ipairs(KEYS) do redis.call('INCR', key) end \
         local begun = os.clock() while os.clock() - begun < {ms} / 1000 do end"
    )
}

// covers: R16
#[tokio::test]
#[ignore = "runs alone for half a minute"]
async fn runs_that_wait_behind_those_of_other_groups_for_longer_than_the_deadline_get_their_replies() {
    let deadline_ms = DEADLINE_MS.to_string();
    let hosts = start(3, &[("MIRAFT_PROXY_DEADLINE_MS", &deadline_ms), ("MIRAFT_META_GROUPS", "3")]).await;
    let script = counting_script(50);
    let increments = Vec::from_iter((0..10).map(|number| encode(["INCR", &format!("other:{number}")])));
    for keys in ["1", "2"] {
        let clients = log_in(&hosts, "app", (0..230).map(|number| number % 3 + 1)).await;
        let send = async |(number, mut client): (usize, Connection)| {
            let eval = ["EVAL", &script, keys, &format!("own:{number}"), &format!("shared:{}", number % 5)];
            let commands = if number < 200 { vec![encode(eval)] } else { increments.clone() };
            client.pipeline(&commands).await.unwrap()
        };
        let replies = join_all(clients.into_iter().enumerate().map(send)).await.concat();
        assert_eq!(Vec::from_iter(replies.iter().filter_map(|reply| reply.error())), [""; 0], "{keys} keys");
    }
    assert_eq!(run(&mut hosts.client(1).await, "MGET shared:0 own:7 other:9").await, "[40 2 60]");
}

// covers: R16
#[tokio::test]
#[ignore = "runs alone, and measures for some seconds"]
async fn a_user_of_short_scripts_gets_its_part_beside_one_of_long_scripts() {
    let hosts = start(3, &[]).await;
    let [by_short, by_long] = [(); 2].map(|()| Cell::new(0));
    let spend = async |user: &str, (depth, ms): (usize, u64), spent_ms: &Cell<u64>| {
        let pipeline = vec![encode(["EVAL", &counting_script(ms), "1", user]); depth];
        let repeat = async |mut client: Connection| loop {
            client.write(&pipeline.concat()).await.unwrap();
            for _ in 0..depth {
                assert_eq!(client.read().await.unwrap().error(), None);
                spent_ms.update(|spent| spent + ms);
            }
        };
        let never: Vec<Infallible> =
            join_all(log_in(&hosts, user, [1, 2, 3, 1, 2, 3]).await.into_iter().map(repeat)).await;
        never
    };
    let watching = async {
        for _ in 0..2 {
            by_short.set(0);
            by_long.set(0);
            wait::until_true("both work", TIMEOUT, async || by_short.get() + by_long.get() > 5000).await;
        }
        println!("{by_short:?} ms beside {by_long:?} ms");
        assert!(by_short.get() > by_long.get() / 2 && by_long.get() > by_short.get() / 3);
    };
    tokio::select! {
        _ = spend("short", (50, 2), &by_short) => unreachable!(),
        _ = spend("long", (2, 40), &by_long) => unreachable!(),
        () = watching => {}
    }
}

// covers: R16
#[tokio::test]
async fn a_light_client_passes_full_pipelines() {
    let hosts = start(1, &[]).await;
    let clients = log_in(&hosts, "app", [1; 400]).await;
    let mut light = log_in(&hosts, "app", [1]).await.remove(0);
    let done = Cell::new(0);
    let passing = async {
        wait::until_true("all pipelines are full", TIMEOUT, async || done.get() > 40_000).await;
        let mut waits = Vec::new();
        let mut count = async || light.run("INCRBY count 0").await.unwrap().int().unwrap() / 100;
        let mut last = count().await;
        for _ in 0..21 {
            let earlier = std::mem::replace(&mut last, count().await);
            waits.push(last - earlier);
        }
        waits.sort_unstable();
        waits[waits.len() / 2]
    };
    let scripts_ahead = tokio::select! {
        never = work(clients, 50, &done) => match never {},
        median = passing => median,
    };
    assert!(scripts_ahead < 4000, "{scripts_ahead} of 20,000 scripts went ahead of each command");
}

// covers: R16
#[tokio::test]
async fn a_user_with_few_connections_gets_its_part_at_another_server_and_is_shown() {
    let hosts = start(3, &[]).await;
    let many = log_in(&hosts, "many", [1; 300]).await;
    let few = log_in(&hosts, "few@example.com", [2; 3]).await;
    let [by_many, by_few] = [(); 2].map(|()| Cell::new(0));
    let watching = async {
        wait::until_true("both are at full speed", TIMEOUT, async || by_many.get() > 30_000).await;
        by_many.set(0);
        by_few.set(0);
        wait::until_true("they have gone on", TIMEOUT, async || by_many.get() > 30_000).await;
        assert!(by_few.get() > by_many.get() / 5, "{by_few:?} beside {by_many:?}");
    };
    tokio::select! {
        never = work(many, 50, &by_many) => match never {},
        never = work(few, 50, &by_few) => match never {},
        () = watching => {}
    }
    // The connections have gone, and their traffic still counts.
    for (host, label) in [(1, "\"many\"}"), (2, "\"#")] {
        let metrics = http_get(&format!("{}:8080", hosts.address(host)), "/metrics").await.unwrap();
        let start = format!("miraft_proxy_user_leader_seconds_total{{user={label}");
        let line = metrics.lines().find(|line| line.starts_with(&start)).expect(&metrics);
        assert!(line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() > 0.1, "{line}");
        assert!(!metrics.contains("example.com"));
    }
    let mut clients = log_in(&hosts, "many", [1, 3]).await;
    wait::until("`miraft top` shows the busiest user", TIMEOUT, async || {
        clients[0].pipeline(&vec![encode(WORK); 1000]).await.unwrap();
        let users = &ask(&hosts, 1, "top")?["users"];
        let is_shown = users[0]["user"] == "many" && users[0]["clients"] == 2;
        if is_shown && users[0]["leader_percent"].as_f64() > Some(0.0) {
            Ok(())
        } else {
            Err(users.to_string())
        }
    })
    .await;
}

#[tokio::test]
async fn thousands_of_users_give_a_bounded_number_of_metrics() {
    let hosts = Hosts::new(1);
    let file = hosts.dir().join("users.acl");
    std::fs::write(
        &file,
        String::from_iter((0..2000).map(|number| format!("user u{number} on nopass ~* +@all\n"))),
    )
    .unwrap();
    let hosts = [hosts, start(1, &[("MIRAFT_PROXY_ACLFILE", file.to_str().unwrap())]).await];
    let mut client = hosts[1].client(1).await;
    send_all(&mut client, (0..2000).flat_map(|number| [format!("AUTH u{number} x"), "GET k".to_owned()]))
        .await;
    let metrics = http_get(&format!("{}:8080", hosts[1].address(1)), "/metrics").await.unwrap();
    assert_eq!(metrics.matches("miraft_proxy_user_commands_total{").count(), 100);
}

// covers: R16
#[tokio::test]
async fn commands_that_wait_for_an_endless_script_get_busy_at_every_server_and_the_doctor_names_it() {
    for groups in ["1", "3"] {
        let hosts = start(3, &[("MIRAFT_META_GROUPS", groups)]).await;
        let mut sender = log_in(&hosts, "team", [1]).await.remove(0);
        let mut others = join_all([1, 1, 2, 2, 3].map(|host| hosts.client(host))).await;
        play(&mut others[0], "CONFIG SET busy-reply-threshold 3000 => OK").await;
        let script = "while true do end";
        sender.write(&[encode(["EVAL", script, "1", "k"]), encode(["INCR", "k"])].concat()).await.unwrap();
        wait::until_true("the script runs", TIMEOUT, async || has_run_for(&mut others[0], 400).await).await;
        let commands = ["SET k 8", "INCR k", "INCR k", "MSET k 9 {k}a 9"];
        for reply in
            join_all(others.iter_mut().zip(commands).map(|(client, command)| run(client, command))).await
        {
            assert!(reply.starts_with("-BUSY Redis is busy running a script"), "{reply}");
        }
        play(&mut others[4], "PING => PONG\nGET k => nil").await;
        let digest = "694a5fe1ddb97a4c6a1bf299d9537c7d3d0f84e7";
        until_doctor_says(&hosts, 2, &[digest, "of the user team at", "SCRIPT KILL"]).await;
        assert_eq!(run(&mut others[4], "SCRIPT KILL").await, "OK");
        assert!(sender.read().await.unwrap().to_string().starts_with("-ERR Script killed"));
        assert_eq!(sender.read().await.unwrap().int(), Some(1), "no command that got BUSY was executed");
    }
}

async fn has_run_for(client: &mut Connection, least_ms: u64) -> bool {
    let stats = run(client, "FUNCTION STATS").await;
    let ran_ms = stats.split_once("duration_ms ").and_then(|(_, rest)| rest.split(']').next()?.parse().ok());
    ran_ms.is_some_and(|ms: u64| ms >= least_ms)
}

/// Sends each client's requests while the server is stopped, so that they meet in one batch.
async fn send_together(hosts: &Hosts, requests: impl IntoIterator<Item = Vec<u8>>) -> Vec<Connection> {
    let mut clients = Vec::new();
    for request in requests {
        clients.push((hosts.client(1).await, request));
    }
    hosts.signal(1, "STOP");
    for (client, request) in &mut clients {
        client.write(request).await.unwrap();
    }
    hosts.signal(1, "CONT");
    clients.into_iter().map(|(client, _)| client).collect()
}

// covers: R16
#[tokio::test]
async fn no_command_that_arrives_together_with_an_endless_script_waits_for_it() {
    for groups in ["1", "3"] {
        let hosts = start(1, &[("MIRAFT_META_GROUPS", groups)]).await;
        let mut operator = hosts.client(1).await;
        play(&mut operator, "CONFIG SET busy-reply-threshold 1000 => OK\nSET k 0 => OK").await;
        let mut watcher = hosts.client(1).await;
        let mut late = join_all([1; 3].map(|host| hosts.client(host))).await;
        // A script that asks for an idle time is no job, and so blocks all commands.
        let script =
            "redis.call('OBJECT', 'IDLETIME', KEYS[1]) redis.call('INCR', KEYS[1]) while true do end";
        let request = |at| if at == 10 { encode(["EVAL", script, "1", "k"]) } else { encode(["INCR", "k"]) };
        let mut others = send_together(&hosts, (0..21).map(request)).await;
        let mut sender = others.remove(10);
        wait::until_true("the script runs", TIMEOUT, async || has_run_for(&mut operator, 400).await).await;
        let of_several_steps =
            ["BLPOP {k}list 0", "SCRIPT LOAD return(1)", &format!("EVALSHA {} 1 k", "0".repeat(40))];
        let asked = late.iter_mut().zip(of_several_steps).map(|(client, command)| run(client, command));
        for reply in join_all(asked).await {
            assert!(reply.starts_with("-BUSY"), "{reply}");
        }
        play(&mut watcher, "WATCH k => OK").await;
        let mut executed = 0;
        for client in &mut others {
            let reply = client.read().await.unwrap();
            assert!(reply.int().is_some() || reply.to_string().starts_with("-BUSY"), "{reply}");
            executed += u32::from(reply.int().is_some());
        }
        assert_eq!(run(&mut operator, "SCRIPT KILL").await, "OK");
        assert!(sender.read().await.unwrap().to_string().starts_with("-ERR Script killed"));
        wait::until_true("the count is that of the replies", TIMEOUT, async || {
            run(&mut operator, "GET k").await == executed.to_string()
        })
        .await;
        play(&mut watcher, "MULTI => OK\nINCR k => QUEUED\nEXEC => nil").await;
    }
}

#[tokio::test]
async fn long_scripts_of_one_batch_take_effect_once_and_in_the_order_of_their_pipelines() {
    let script = "redis.call('APPEND', KEYS[1], 'b') local begun = os.clock() \
                  while os.clock() - begun < 0.15 do end return redis.call('GET', KEYS[1])";
    for groups in ["1", "3"] {
        let hosts = start(1, &[("MIRAFT_META_GROUPS", groups)]).await;
        let pipeline = |number: usize| {
            let key = format!("{{k}}{number}");
            let eval = encode(["EVAL", script, "1", &key]);
            let middle = if number.is_multiple_of(2) {
                eval
            } else {
                [encode(["MULTI"]), eval, encode(["EXEC"])].concat()
            };
            [encode(["APPEND", &key, "a"]), middle, encode(["APPEND", &key, "c"]), encode(["ECHO", "end"])]
                .concat()
        };
        for (number, mut client) in send_together(&hosts, (0..4).map(pipeline)).await.into_iter().enumerate()
        {
            let mut replies = Vec::new();
            while replies.last().is_none_or(|reply| reply != "end") {
                replies.push(client.read().await.unwrap().to_string());
            }
            let expected = if number.is_multiple_of(2) { "1 ab 3 end" } else { "1 OK QUEUED [ab] 3 end" };
            assert_eq!(replies.join(" "), expected);
            assert_eq!(run(&mut client, &format!("GET {{k}}{number}")).await, "abc");
        }
    }
}
