//! Tests client-side caching on a real cluster. A client that read a key is notified of a change through any
//! proxy, and caches are invalidated when a leader dies.

use miraft_tests::{
    cluster::{TestCluster, info_field},
    resp::{Connection, run},
};
use test_kit::TIMEOUT;

async fn open(address: &str) -> Connection {
    Connection::open(address).await.unwrap()
}

/// Opens a RESP3 connection with CLIENT TRACKING enabled.
async fn tracking(address: &str, options: &str) -> Connection {
    let mut connection = open(address).await;
    connection.run("HELLO 3").await.unwrap();
    run(&mut connection, format!("CLIENT TRACKING ON {options}").trim()).await;
    connection
}

async fn heard(connection: &mut Connection) -> String {
    tokio::time::timeout(TIMEOUT, connection.read()).await.expect("something is told").unwrap().to_string()
}

/// Asserts that no invalidation arrives before the reply to a PING.
async fn hears_nothing(connection: &mut Connection) {
    assert_eq!(run(connection, "PING").await, "PONG");
}

async fn two_proxies() -> (TestCluster, String, Connection) {
    let cluster = TestCluster::start().await;
    let plain = cluster.plain_addresses();
    let writer = open(&plain[1]).await;
    (cluster, plain[0].clone(), writer)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_through_any_proxy_invalidates_once() {
    let (_cluster, here, mut writer) = two_proxies().await;
    let mut reader = tracking(&here, "").await;
    assert_eq!(run(&mut reader, "GET t:a").await, "nil");
    run(&mut reader, "MGET {t}:b {t}:c").await;
    run(&mut writer, "SET t:a 1").await;
    assert_eq!(heard(&mut reader).await, "[invalidate [t:a]]");
    run(&mut writer, "SET t:a 2").await;
    run(&mut writer, "HSET {t}:c f v").await;
    assert_eq!(heard(&mut reader).await, "[invalidate [{t}:c]]");
    assert_eq!(run(&mut reader, "GET t:a").await, "2");
    // The invalidation for a client's own write arrives after the reply.
    assert_eq!(run(&mut reader, "INCR t:a").await, "3");
    assert_eq!(heard(&mut reader).await, "[invalidate [t:a]]");
    run(&mut reader, "CLIENT TRACKING OFF").await;
    run(&mut writer, "SET {t}:b 1").await;
    hears_nothing(&mut reader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiry_and_flushes_invalidate() {
    let cluster = TestCluster::start().await;
    let plain = cluster.plain_addresses();
    let mut reader = tracking(&plain[0], "").await;
    let mut writer = open(&plain[1]).await;
    run(&mut writer, "SET e:a 1 PX 300").await;
    assert_eq!(run(&mut reader, "GET e:a").await, "1");
    assert_eq!(heard(&mut reader).await, "[invalidate [e:a]]");
    run(&mut reader, "GET e:a").await;
    assert_eq!(info_field(&mut reader, "INFO", "tracking_total_keys").await.unwrap(), "1");
    run(&mut writer, "FLUSHALL").await;
    assert_eq!(heard(&mut reader).await, "[invalidate nil]");
    assert_eq!(info_field(&mut reader, "INFO", "tracking_total_keys").await.unwrap(), "0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_choose_what_is_remembered() {
    let (_cluster, here, mut writer) = two_proxies().await;
    let mut opt_in = tracking(&here, "OPTIN").await;
    run(&mut opt_in, "GET {o}:a").await;
    run(&mut opt_in, "CLIENT CACHING YES").await;
    run(&mut opt_in, "GET {o}:b").await;
    run(&mut opt_in, "GET {o}:c").await;
    run(&mut opt_in, "CLIENT CACHING YES").await;
    for command in ["MULTI", "GET {o}:d", "GET {o}:e", "EXEC"] {
        run(&mut opt_in, command).await;
    }
    let mut opt_out = tracking(&here, "OPTOUT").await;
    run(&mut opt_out, "CLIENT CACHING NO").await;
    run(&mut opt_out, "GET {o}:a").await;
    run(&mut opt_out, "GET {o}:c").await;
    let mut no_loop = tracking(&here, "NOLOOP").await;
    run(&mut no_loop, "MGET {o}:a {o}:b").await;
    run(&mut no_loop, "SET {o}:a 1").await;
    for key in ["a", "b", "c", "d", "e"] {
        run(&mut writer, &format!("SET {{o}}:{key} 1")).await;
    }
    for key in ["b", "d", "e"] {
        assert_eq!(heard(&mut opt_in).await, format!("[invalidate [{{o}}:{key}]]"));
    }
    assert_eq!(heard(&mut opt_out).await, "[invalidate [{o}:c]]");
    assert_eq!(heard(&mut no_loop).await, "[invalidate [{o}:b]]");
    for client in [&mut opt_in, &mut opt_out, &mut no_loop] {
        hears_nothing(client).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_says_what_is_cached_of_it() {
    let (_cluster, here, mut writer) = two_proxies().await;
    let mut opt_in = tracking(&here, "OPTIN").await;
    for command in ["MULTI", "CLIENT CACHING YES", "GET {m}:a", "EXEC"] {
        run(&mut opt_in, command).await;
    }
    // CLIENT CACHING YES applied to the previous transaction only.
    for command in ["MULTI", "GET {m}:b", "CLIENT CACHING NO", "EXEC"] {
        let refused = "-ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.";
        let expected = if command == "EXEC" { format!("[nil {refused}]") } else { String::new() };
        let reply = run(&mut opt_in, command).await;
        assert!(expected.is_empty() || reply == expected, "{reply}");
    }
    // A key that the transaction read before CLIENT CACHING NO is still tracked.
    let mut opt_out = tracking(&here, "OPTOUT").await;
    for command in ["MULTI", "CLIENT CACHING NO", "GET {m}:a", "EXEC"] {
        run(&mut opt_out, command).await;
    }
    for command in ["MULTI", "GET {m}:c", "CLIENT CACHING NO", "EXEC"] {
        run(&mut opt_out, command).await;
    }
    for key in ["a", "b", "c"] {
        run(&mut writer, &format!("SET {{m}}:{key} 1")).await;
    }
    assert_eq!(heard(&mut opt_in).await, "[invalidate [{m}:a]]");
    assert_eq!(heard(&mut opt_out).await, "[invalidate [{m}:c]]");
    for client in [&mut opt_in, &mut opt_out] {
        hears_nothing(client).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prefixes_get_invalidations_whatever_was_read() {
    let (_cluster, here, mut writer) = two_proxies().await;
    let mut reader = tracking(&here, "BCAST PREFIX p:{x} PREFIX q:").await;
    let mut quiet = tracking(&here, "BCAST NOLOOP PREFIX p:").await;
    run(&mut writer, "MSET p:{x}1 1 p:{x}2 2 other{x} 3").await;
    assert_eq!(heard(&mut reader).await, "[invalidate [p:{x}1 p:{x}2]]");
    assert_eq!(heard(&mut quiet).await, "[invalidate [p:{x}1 p:{x}2]]");
    run(&mut quiet, "DEL p:{x}1").await;
    assert_eq!(heard(&mut reader).await, "[invalidate [p:{x}1]]");
    run(&mut writer, "SET p:{x}2 3").await;
    assert_eq!(heard(&mut reader).await, "[invalidate [p:{x}2]]");
    assert_eq!(heard(&mut quiet).await, "[invalidate [p:{x}2]]");
    run(&mut reader, "RESET").await;
    run(&mut writer, "SET q:1 1").await;
    run(&mut writer, "SET p:{x}2 4").await;
    assert_eq!(heard(&mut quiet).await, "[invalidate [p:{x}2]]");
    assert_eq!(reader.run("PING").await.unwrap().to_string(), "PONG");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scripts_and_transactions_read_for_their_client() {
    let (_cluster, here, mut writer) = two_proxies().await;
    let mut reader = tracking(&here, "").await;
    let script = ["EVAL", "return redis.call('get', KEYS[1])", "2", "{s}:read", "{s}:named"];
    reader.call(script).await.unwrap();
    let call = ["EVAL", "return redis.call('set', KEYS[1], 1)", "1", "{s}:written"];
    reader.call(call).await.unwrap();
    for command in ["MULTI", "GET {s}:first", "SET {s}:second 1", "EXEC"] {
        run(&mut reader, command).await;
    }
    for key in ["named", "written", "second", "read", "first"] {
        run(&mut writer, &format!("SET {{s}}:{key} 2")).await;
    }
    assert_eq!(heard(&mut reader).await, "[invalidate [{s}:read]]");
    assert_eq!(heard(&mut reader).await, "[invalidate [{s}:first]]");
    hears_nothing(&mut reader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalidations_may_be_redirected_to_another_client() {
    let (_cluster, here, mut writer) = two_proxies().await;
    let mut listener = open(&here).await;
    let id = run(&mut listener, "CLIENT ID").await;
    run(&mut listener, "SUBSCRIBE __redis__:invalidate").await;
    let mut reader = tracking(&here, &format!("REDIRECT {id}")).await;
    assert_eq!(run(&mut reader, "CLIENT GETREDIR").await, id);
    let shown = run(&mut reader, "CLIENT INFO").await;
    assert!(shown.contains(" flags=t ") && shown.contains(&format!(" redir={id} ")), "{shown}");
    run(&mut reader, "GET r:a").await;
    run(&mut writer, "SET r:a 1").await;
    assert_eq!(heard(&mut listener).await, "[message __redis__:invalidate [r:a]]");
    run(&mut reader, "GET r:a").await;
    run(&mut listener, "QUIT").await;
    listener.closed().await.unwrap();
    run(&mut writer, "SET r:a 2").await;
    assert_eq!(heard(&mut reader).await, format!("[tracking-redir-broken {id}]"));
}

// covers: R1
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_death_of_a_leader_invalidates_caches() {
    const KEY: &str = "d:a";
    let mut cluster = TestCluster::start_for_faults(|config| config).await;
    let (leader, others) = cluster.leader_and_others(KEY).await;
    let mut reader = tracking(&others[0], "").await;
    let mut prefixes = tracking(&others[0], "BCAST PREFIX d:").await;
    let mut writer = open(&others[1]).await;
    run(&mut writer, &format!("SET {KEY} 1")).await;
    assert_eq!(heard(&mut prefixes).await, format!("[invalidate [{KEY}]]"));
    assert_eq!(run(&mut reader, &format!("GET {KEY}")).await, "1");
    cluster.kill(leader).unwrap();
    assert_eq!(heard(&mut reader).await, "[invalidate nil]");
    run(&mut writer, &format!("SET {KEY} 2")).await;
    // The invalidation names the key, or is null if the new leader learned of the prefix only after the
    // change.
    heard(&mut prefixes).await;
    let mut read = run(&mut reader, &format!("GET {KEY}")).await;
    while read != "2" {
        // If more streams have ended, further null invalidations arrive before the reply.
        assert_eq!(read, "[invalidate nil]");
        read = heard(&mut reader).await;
    }
    run(&mut writer, &format!("SET {KEY} 3")).await;
    heard(&mut reader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn options_that_do_not_go_together_are_refused() {
    let (_cluster, here, _) = two_proxies().await;
    let mut client = open(&here).await;
    let overlap = |one, which, other| {
        format!(
            "-ERR Prefix '{one}' overlaps with {which} prefix '{other}'. Prefixes for a single client must not \
             overlap."
        )
    };
    for (command, answer) in [
        ("CLIENT TRACKING ON PREFIX a", "-ERR PREFIX option requires BCAST mode to be enabled".to_owned()),
        ("CLIENT TRACKING ON BCAST OPTIN", "-ERR OPTIN and OPTOUT are not compatible with BCAST".to_owned()),
        (
            "CLIENT TRACKING ON OPTIN OPTOUT",
            "-ERR You can't specify both OPTIN mode and OPTOUT mode".to_owned(),
        ),
        (
            "CLIENT TRACKING ON REDIRECT 9999",
            "-ERR The client ID you want redirect to does not exist".to_owned(),
        ),
        ("CLIENT TRACKING ON BCAST PREFIX ab PREFIX a", overlap("ab", "another provided", "a")),
        ("CLIENT TRACKING MAYBE", "-ERR syntax error".to_owned()),
        ("CLIENT TRACKINGINFO", "[flags [off] redirect -1 prefixes []]".to_owned()),
        ("CLIENT TRACKING ON BCAST PREFIX ab", "OK".to_owned()),
        ("CLIENT TRACKING ON BCAST PREFIX a", overlap("a", "an existing", "ab")),
        ("CLIENT TRACKINGINFO", "[flags [on bcast] redirect 0 prefixes [ab]]".to_owned()),
        ("CLIENT TRACKING OFF", "OK".to_owned()),
    ] {
        assert_eq!(run(&mut client, command).await, answer, "{command}");
    }
}
