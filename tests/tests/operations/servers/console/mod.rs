//! Tests the console, `miraft top` and the cluster's metrics, on servers with one HTTP listener each.

mod access;
mod browser;
mod figures;
mod indexes;
mod loans;
mod views;

use miraft_tests::{
    hosts::Hosts,
    http::{self, Answer},
    resp::Connection,
    wait,
};
use serde_json::Value;

use super::support::TIMEOUT;

const VIEWS: [&str; 9] =
    ["overview", "cluster", "charts", "keys", "browse", "clients", "slow", "backups", "audit"];
/// A name that would run a script, if a page took it for HTML.
const MARKUP: &str = "<script>window.harm=1</script><img/src=x/onerror=window.harm=1>";

/// Starts a cluster whose servers have an HTTP listener and an archive.
async fn start(count: u8) -> Hosts {
    let mut hosts = Hosts::new(count);
    std::fs::create_dir(hosts.dir().join("archive")).unwrap();
    (1..=count).for_each(|host| start_host(&mut hosts, host));
    for host in 1..=count {
        hosts.wait_for_vote(host).await;
        hosts.client(host).await;
    }
    hosts
}

fn start_host(hosts: &mut Hosts, host: u8) {
    let mut command = hosts.server(host);
    command.args(["--http-listen", &address(hosts, host)]);
    command.env("MIRAFT_STORAGE_ARCHIVE", hosts.dir().join("archive"));
    hosts.spawn(host, command);
}

fn address(hosts: &Hosts, host: u8) -> String {
    format!("{}:8080", hosts.address(host))
}

async fn get(hosts: &Hosts, host: u8, path: &str, headers: &[&str]) -> Answer {
    http::request(&address(hosts, host), &format!("GET {path}"), headers, "").await.unwrap()
}

/// Waits until `holds` is true for the JSON of a view, and returns that JSON.
async fn view_until(
    hosts: &Hosts,
    host: u8,
    (view, headers): (&str, &[&str]),
    holds: impl Fn(&Value) -> bool,
) -> Value {
    wait::until(view, TIMEOUT / 2, async || {
        let answer = get(hosts, host, &format!("/api/{view}"), headers).await;
        let json: Value = serde_json::from_str(&answer.body).unwrap();
        if answer.status == 200 && holds(&json) {
            return Ok(json);
        }
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        Err(json)
    })
    .await
}

/// Returns one field of each item of an array, as text.
fn column(items: &Value, field: &str) -> Vec<String> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    items.as_array().into_iter().flatten().map(|item| text(&item[field])).collect()
}

/// Runs a script that holds a key for that long.
async fn hold(client: &mut Connection, key: &str, duration_ms: u64) {
    const SCRIPT: &str = "local start = os.clock() while os.clock() - start < ARGV[1] / 1000 do end return 1";
    let reply = client.call(["EVAL", SCRIPT, "1", key, &duration_ms.to_string()]).await.unwrap();
    assert_eq!(reply.int(), Some(1), "{reply}");
}
