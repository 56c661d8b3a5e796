//! Tests that the queues and tables of many groups and proxies stay within one memory budget.

use std::{collections::BTreeMap, io::ErrorKind, process::Command, time::Duration};

use futures::future::join_all;
use miraft_tests::{
    binary,
    cluster::metrics,
    hosts::Hosts,
    memory_limit::MemoryLimit,
    resp::{Connection, encode, run},
    wait,
};

use super::TIMEOUT;

const GROUPS: usize = 24;
/// The hosts of the proxies, which have no limit, and so send far more than the server can hold.
const PROXIES: [u8; 6] = [2, 3, 4, 5, 6, 7];
const NAME_BYTES: usize = 64 << 10;
const VALUE_BYTES: usize = 512 << 10;
const SLOW_SCRIPT: &str = "local begun = os.clock() while os.clock() - begun < 0.2 do end";

/// The highest use of each share of the server that its metrics have shown, in percent.
#[derive(Debug, Default)]
struct Peaks(BTreeMap<String, u64>);

impl Peaks {
    /// Reads the metrics until `work` has ended.
    async fn during<T>(&mut self, hosts: &Hosts, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            let ended = tokio::time::timeout(Duration::from_millis(200), &mut work).await;
            self.read(hosts).await;
            if let Ok(result) = ended {
                return result;
            }
        }
    }

    async fn read(&mut self, hosts: &Hosts) {
        let text = metrics::http_get(&format!("{}:9400", hosts.address(1)), "/metrics").await;
        if text.as_ref().is_err_and(|error| error.kind() == ErrorKind::TimedOut) {
            return;
        }
        let text = text.unwrap_or_else(|error| panic!("{error} after {self:?}\n{}", hosts.logs()));
        let samples = |name: &str| {
            let prefix = format!("miraft_storage_buffer_{name}{{purpose=\"");
            let pairs = text.lines().filter_map(|line| line.strip_prefix(&prefix)?.split_once("\"} "));
            Vec::from_iter(pairs.map(|(purpose, bytes)| (purpose.to_owned(), bytes.parse::<u64>().unwrap())))
        };
        for ((purpose, bytes), (_, share)) in samples("bytes").into_iter().zip(samples("share_bytes")) {
            let peak = self.0.entry(purpose).or_default();
            *peak = (100 * bytes / share).max(*peak);
        }
    }
}

async fn start(limit: &MemoryLimit) -> Hosts {
    let mut hosts = Hosts::new(1);
    let mut server = hosts.server(1);
    server.env("MIRAFT_META_GROUPS", GROUPS.to_string());
    server.env("MIRAFT_STORAGE_HTTP_LISTEN", format!("{}:9400", hosts.address(1)));
    hosts.spawn(1, limit.around(&server));
    hosts.client(1).await;
    for host in PROXIES {
        let mut proxy = Command::new(binary("miraft"));
        proxy.args(["proxy", "--meta", &hosts.meta(1), "--plain-listen", &hosts.plain(host)]);
        proxy.args(["--listen", &format!("{}:6379", hosts.address(host))]);
        hosts.spawn(host, proxy);
    }
    for host in PROXIES {
        serves_all_groups(&hosts, host).await;
    }
    hosts
}

async fn serves_all_groups(hosts: &Hosts, host: u8) {
    let writes = Vec::from_iter((0..10 * GROUPS).map(|number| encode(["SET", &format!("n:{number}"), "1"])));
    wait::until("every group takes writes", TIMEOUT, async || {
        let mut client = Connection::open(&hosts.plain(host)).await.map_err(|error| error.to_string())?;
        let replies = client.pipeline(&writes).await.map_err(|error| error.to_string())?;
        replies.iter().find_map(|reply| reply.error()).map_or(Ok(()), |error| Err(error.to_owned()))
    })
    .await;
}

/// Opens this many connections to each proxy, and sends on each the commands for its number, without reading a reply.
async fn send(hosts: &Hosts, clients: usize, commands: impl Fn(usize) -> Vec<Vec<u8>>) -> Vec<Connection> {
    let send = async |number: usize| {
        let mut client = Connection::open(&hosts.plain(PROXIES[number % PROXIES.len()])).await.unwrap();
        client.write(&[commands(number).concat(), encode(["ECHO", "end"])].concat()).await.unwrap();
        client
    };
    join_all((0..clients * PROXIES.len()).map(send)).await
}

/// Reads the replies to all that [`send`] has sent. An error is as good as any other.
async fn answered(mut clients: Vec<Connection>) -> Vec<Connection> {
    let read = async |(number, client): (usize, &mut Connection)| {
        while client.read().await.unwrap_or_else(|error| panic!("client {number}: {error}")).bytes()
            != Some(b"end")
        {}
    };
    join_all(clients.iter_mut().enumerate().map(read)).await;
    clients
}

fn long(start: impl ToString, bytes: usize) -> String {
    start.to_string() + &"x".repeat(bytes)
}

#[tokio::test]
#[ignore = "sends over a gigabyte through six proxies"]
async fn a_server_with_24_groups_lives_in_512_megabytes_while_six_proxies_fill_all_its_queues() {
    let Some(limit) = MemoryLimit::new(512 << 20) else {
        return test_kit::skip("cannot create a control group");
    };
    let hosts = start(&limit).await;
    let mut peaks = Peaks::default();
    let names = |client: usize| (0..8).map(move |at| long(format!("{{{client}:{at}}}"), NAME_BYTES));
    let value = long("", VALUE_BYTES);

    let fill_tables = async {
        let tracks = |client| {
            let start = [encode(["HELLO", "3"]), encode(["CLIENT", "TRACKING", "on"])];
            start.into_iter().chain(names(client).map(|name| encode(["GET", &name]))).collect()
        };
        let watches = |client| names(client).map(|name| encode(["WATCH", &name])).collect();
        let subscribes = |client| {
            let subscriptions = names(client).map(|name| encode(["SUBSCRIBE", &name]));
            [encode(["HELLO", "3"])].into_iter().chain(subscriptions).collect()
        };
        [
            answered(send(&hosts, 8, tracks).await).await,
            answered(send(&hosts, 8, watches).await).await,
            answered(send(&hosts, 8, subscribes).await).await,
        ]
    };
    let _lasting = peaks.during(&hosts, fill_tables).await;
    let mut blocked = Vec::new();
    wait::until_true("the blocked commands fill their share", TIMEOUT, async || {
        let first = blocked.len();
        let blocks = |client| vec![encode(["BLPOP", &long(first + client, NAME_BYTES), "0"])];
        blocked.extend(send(&hosts, 2, blocks).await);
        peaks.read(&hosts).await;
        peaks.0["blocked"] >= 100
    })
    .await;

    let fill_queues = async {
        let scripts = |client: usize| vec![encode(["EVAL", SLOW_SCRIPT, "1", &client.to_string()])];
        let writes = |client: usize| vec![encode(["SET", &client.to_string(), &value]); 4];
        let loans = |client: usize| {
            let keys = [client, client + 1].map(|number| number.to_string());
            vec![encode(["MSETNX", &keys[0], &value, &keys[1], &value])]
        };
        let mut clients = send(&hosts, 8, scripts).await;
        clients.extend(send(&hosts, 40, writes).await);
        clients.extend(send(&hosts, 30, loans).await);
        answered(clients).await;
    };
    peaks.during(&hosts, fill_queues).await;

    let fill_replies = async {
        // The reads arrive together, and then no proxy takes their replies.
        hosts.signal(1, "STOP");
        let reads = |client: usize| vec![encode(["GET", &client.to_string()]); 4];
        let clients = send(&hosts, 40, reads).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        PROXIES.into_iter().for_each(|host| hosts.signal(host, "STOP"));
        hosts.signal(1, "CONT");
        tokio::time::sleep(Duration::from_secs(2)).await;
        PROXIES.into_iter().for_each(|host| hosts.signal(host, "CONT"));
        answered(clients).await;
    };
    let mut replies = std::pin::pin!(fill_replies);
    // A stopped server has no metrics.
    if tokio::time::timeout(Duration::from_secs(1), &mut replies).await.is_err() {
        peaks.during(&hosts, replies).await;
    }

    println!("{peaks:?}");
    for purpose in
        ["batches", "entries", "blocked", "replies", "subscriptions", "tracked_keys", "watched_keys"]
    {
        assert!(peaks.0[purpose] >= 90, "{purpose} was not full: {peaks:?}");
    }
    assert!(peaks.0.values().all(|percent| *percent < 300), "{peaks:?}");
    for host in PROXIES {
        serves_all_groups(&hosts, host).await;
    }
    let info = run(&mut hosts.client(1).await, "INFO").await;
    assert!(info.contains("miraft_buffer_share_bytes:batches=33554432,"), "{info}");
    let waits = info.lines().find(|line| line.starts_with("miraft_waiting_batches:")).unwrap();
    assert!(waits.contains(",write=") && !waits.ends_with(",write=0"), "{waits}");
}
