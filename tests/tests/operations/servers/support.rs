//! Questions that the tests of servers ask about a cluster.

use std::{collections::BTreeMap, fs};

use miraft_tests::{
    hosts::{Hosts, text},
    miraft,
    resp::{Connection, Value as Reply},
    wait,
};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde_json::Value;
pub use test_kit::TIMEOUT;

/// Runs `miraft` with these words and `--json` against the meta address of `host`.
pub fn ask(hosts: &Hosts, host: u8, words: &str) -> Result<Value, String> {
    let meta = hosts.meta(host);
    let shown = miraft(words.split(' ').chain(["--json", "--meta", &meta]))?;
    serde_json::from_str(&shown).map_err(|error| format!("{error}: {shown}"))
}

pub async fn until_doctor_says(hosts: &Hosts, host: u8, words: &[&str]) {
    wait::until("the doctor says so", TIMEOUT, async || {
        let said = ask(hosts, host, "doctor").map_or_else(|said| said, |report| report.to_string());
        if words.iter().all(|words| said.contains(words)) { Ok(()) } else { Err(said) }
    })
    .await;
}

/// Returns the host whose storage node leads the first group, asked at `host`.
pub async fn leader(hosts: &Hosts, host: u8) -> u8 {
    wait::until("a storage node leads", TIMEOUT, async || {
        let report = ask(hosts, host, "cluster slots")?;
        let is_leader = |host: &u8| report["ranges"][0]["leader"] == format!("{}:7400", hosts.address(*host));
        (1..=5).find(is_leader).ok_or(report.to_string())
    })
    .await
}

/// Returns the texts of an array reply, and of the arrays inside it, separated by blanks.
pub fn flat(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) => items.iter().map(flat).collect::<Vec<_>>().join(" "),
        Reply::Error(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Sends each command, and checks that the [`flat`] form of its reply begins with the expected text.
pub async fn expect(client: &mut Connection, script: &[(&str, &str)]) {
    for (command, expected) in script {
        let reply = flat(&client.run(command).await.unwrap());
        assert!(reply.starts_with(expected), "{command}: {reply}, not {expected}");
    }
}

/// Returns the id that the meta directory of `host` has.
pub fn stored_id(hosts: &Hosts, host: u8) -> Option<u64> {
    let json = fs::read(hosts.data_dir(host).join("meta/node.json")).ok()?;
    serde_json::from_slice::<Value>(&json).ok()?["id"].as_u64()
}

/// Waits until meta's members are exactly the nodes that run on the hosts `voters` and `learners`.
pub async fn until_members(hosts: &Hosts, voters: &[u8], learners: &[u8]) {
    wait::until("meta has these members", TIMEOUT, async || {
        let all = voters.iter().chain(learners);
        let wanted: BTreeMap<_, _> =
            all.map(|host| (hosts.meta(*host), (stored_id(hosts, *host), voters.contains(host)))).collect();
        let report = ask(hosts, voters[0], "cluster metaraft members")?;
        let member = |it: &Value| {
            let id = it["id"].to_string().trim_matches('"').parse().ok();
            (it["addr"].as_str().unwrap().to_owned(), (id, it["voter"] == true))
        };
        let found: BTreeMap<_, _> = report["members"].as_array().unwrap().iter().map(member).collect();
        if found == wanted { Ok(()) } else { Err(format!("{found:?}, not {wanted:?}\n{}", logs(hosts))) }
    })
    .await;
    // This changes nothing, but is answered only after a change of voters has been committed in both steps.
    let words = format!("cluster metaraft promote {}", stored_id(hosts, voters[0]).unwrap());
    wait::until("the change is complete", TIMEOUT, async || ask(hosts, voters[0], &words)).await;
}

/// Waits until `miraft doctor` finds no fault.
pub async fn until_healthy(hosts: &Hosts, host: u8) {
    let healthy = async || ask(hosts, host, "doctor").map_err(|said| format!("{said}\n{}", logs(hosts)));
    wait::until("the doctor is content", TIMEOUT, async || {
        let report = healthy().await?;
        if report["healthy"] == true { Ok(()) } else { Err(report.to_string()) }
    })
    .await;
}

/// Waits until meta commits a change, asked at `host`. `name` must be new each time.
pub async fn until_meta_works(hosts: &Hosts, host: u8, name: &str) {
    let words = format!("cluster namespaces add {name}");
    let add = async || ask(hosts, host, &words).map_err(|said| format!("{said}\n{}", logs(hosts)));
    wait::until("meta commits a change", TIMEOUT, add).await;
}

pub async fn until_logged(hosts: &Hosts, host: u8, words: &str) {
    wait::until(words, TIMEOUT, async || {
        let log = text(&hosts.log(host));
        if log.contains(words) { Ok(()) } else { Err(log) }
    })
    .await;
}

/// Kills the host and moves its data directory out of sight, as if its disk were not mounted.
pub fn unmount(hosts: &mut Hosts, host: u8) {
    hosts.kill(host);
    fs::rename(hosts.data_dir(host), hosts.data_dir(host).with_extension("disk")).unwrap();
    fs::remove_file(hosts.log(host)).unwrap();
}

/// Puts the directory of [`unmount`] back, over whatever is there now.
pub fn mount(hosts: &Hosts, host: u8) {
    let (place, disk) = (hosts.data_dir(host), hosts.data_dir(host).with_extension("disk"));
    // A mount is one step. Between two, the running server could create the directory again.
    match renameat_with(CWD, &disk, CWD, &place, RenameFlags::EXCHANGE) {
        Ok(()) => fs::rename(disk, tempfile::tempdir_in(hosts.dir()).unwrap().keep()).unwrap(),
        Err(_there_is_none) => fs::rename(disk, place).unwrap(),
    }
}

/// Returns the last lines of the log of each host.
pub fn logs(hosts: &Hosts) -> String {
    let tail = |host: u8| {
        let log = text(&hosts.log(host));
        let lines: Vec<&str> = log.lines().filter(|line| !line.contains("openraft")).collect();
        format!("--- host {host}\n{}\n", lines[lines.len().saturating_sub(25)..].join("\n"))
    };
    (1..=5).map(tail).collect()
}
