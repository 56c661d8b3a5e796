//! Tests that the doctor is silent only about a cluster that survives the loss of a machine, and that commands find
//! their cluster and name its builds.

use std::{fs, process::Command};

use daemon::{
    env::Env,
    tls::{Authority, Role as Holder, Subject},
};
use local_cluster::{Config, Role};
use miraft_tests::{
    binary,
    cluster::TestCluster,
    hosts::Hosts,
    miraft,
    relay::{Link, Relay},
    wait,
};
use serde_json::Value;
use test_kit::TIMEOUT;

const DAY_S: u64 = 86_400;

/// Waits until the doctor fails with a report that has all of `texts`, and returns the report.
async fn complains(meta: &str, texts: &[&str]) -> String {
    wait::until(&format!("the doctor says {texts:?}"), TIMEOUT, async || {
        match miraft(["doctor", "--meta", meta]) {
            Err(report) if texts.iter().all(|text| report.contains(text)) => Ok(report),
            Ok(report) | Err(report) => Err(report),
        }
    })
    .await
}

/// Starts a separate program on a host, with flags that are separated by spaces.
fn start(hosts: &mut Hosts, host: u8, flags: &str) {
    let mut command = Command::new(binary("miraft"));
    command.args(flags.split(' ')).arg("--data-dir").arg(hosts.dir().join(format!("separate-{host}")));
    hosts.spawn(host, command);
}

// covers: O4
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_depends_on_one_machine_is_never_called_fine() {
    let mut hosts = Hosts::new(1);
    hosts.form().await;
    let meta = hosts.meta(1);
    let report =
        wait::until("a lone server passes", TIMEOUT, async || miraft(["doctor", "--meta", &meta])).await;
    assert!(report.contains("notice   the whole cluster runs on one machine"), "{report}");
    assert!(!report.contains("no problems found"), "{report}");

    // The relay stands for a port that is closed to the other machines: the doctor's own connection is accepted.
    let (relay, second, third) = (Relay::start(0..=0).await.unwrap(), hosts.address(2), hosts.address(3));
    relay.lead_to(format!("{third}:7400"));
    start(&mut hosts, 2, &format!("storage --meta {meta} --listen {second}:7400"));
    start(
        &mut hosts,
        3,
        &format!("storage --meta {meta} --listen {third}:7400 --advertise {}", relay.address()),
    );
    let needed = format!("meta, with 1 voter, would not survive the loss of {}", hosts.address(1));
    complains(&meta, &[&needed, "ok       every group has its replicas", "every live proxy is announced on"])
        .await;
    relay.set(Link::Cut);
    let closed = format!("does not reach its replica on {}", relay.address());
    complains(&meta, &[&closed, "group 1 would not survive"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_node_at_a_voters_address_is_not_counted() {
    let mut hosts = Hosts::new(3);
    hosts.form().await;
    let (meta, second, third) = (hosts.meta(1), hosts.meta(2), hosts.meta(3));
    wait::until("three servers pass", TIMEOUT, async || miraft(["doctor", "--meta", &meta])).await;
    hosts.kill(3);
    start(&mut hosts, 3, &format!("meta --id 7 --join --listen {third}"));
    complains(&meta, &["answers in its place", "meta, with 3 voters, would not survive"]).await;
    let status = wait::until("the group serves", TIMEOUT, async || miraft(["status", "--meta", &meta])).await;
    assert!(status.contains("2 of 3 voters reachable"), "{status}");

    hosts.kill(2);
    start(&mut hosts, 2, &format!("meta --id 8 --join --listen {second}"));
    let report = complains(&meta, &["meta has no quorum: 1 of 3 voters answer"]).await;
    assert!(!report.contains("writes continue") && !report.contains("metaraft remove"), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_finds_its_cluster_and_names_the_build_of_each_process() {
    const SECRET: &str = "0123456789abcdef0123456789abcdef";
    let mut hosts = Hosts::new(1);
    let file = hosts.dir().join("miraft.toml");
    let keys =
        format!("join = ['{}']\ncluster_secret = '{SECRET}'\n[proxy]\nrequirepass = 'word'\n", hosts.join());
    fs::write(&file, keys).unwrap();
    hosts.flags = vec!["--config".to_owned(), file.display().to_string()];
    hosts.start(1);
    let (file, dir) = (file.to_str().unwrap(), hosts.data_dir(1).display().to_string());
    let json =
        wait::until("--config finds it", TIMEOUT, async || miraft(["status", "--json", "--config", file]))
            .await;
    let doctor =
        wait::until("the doctor passes", TIMEOUT, async || miraft(["doctor", "--config", file])).await;
    assert!(!doctor.contains("could not be made"), "it has the password: {doctor}");
    let by_dir = ["status", "--dir", &dir, "--cluster-secret", SECRET];
    let text = wait::until("--dir finds it", TIMEOUT, async || miraft(by_dir)).await;

    let status: Value = serde_json::from_str(&json).unwrap();
    let processes = status["processes"].as_array().unwrap();
    assert_eq!(
        processes.iter().map(|process| &process["role"]).collect::<Vec<_>>(),
        ["meta", "storage", "proxy"]
    );
    assert!(processes.iter().all(|process| process["version"] == env!("CARGO_PKG_VERSION")), "{processes:?}");
    let start = format!("{} (commit ", env!("CARGO_PKG_VERSION"));
    let build = format!("{start}{})", processes[0]["commit"].as_str().unwrap());
    assert!(text.contains(&format!("version   {build}: meta ")), "{text}");
    for program in ["miraft", "miraft-meta", "miraft-storage", "miraft-proxy"] {
        let printed = Command::new(binary(program)).arg("--version").output().unwrap().stdout;
        let printed = String::from_utf8(printed).unwrap().replace(", a quick build without optimisation", "");
        assert_eq!(printed, format!("{program} {build}\n"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_are_reported_a_month_before_they_expire() {
    let dir = tempfile::tempdir().unwrap();
    let now_s = Env::real().clock.now_ms() / 1000;
    let authority = Authority::create(dir.path(), now_s).unwrap();
    let issue = |name: &str, days: u64| {
        let roles = vec![Holder::Meta, Holder::Storage, Holder::Proxy];
        let subject = Subject { roles, not_after_s: now_s + days * DAY_S, ..Subject::new(name, now_s) };
        authority.issue(name, &subject).unwrap()
    };
    let (inner, outer) = (issue("inner", 29), issue("outer", 20));
    let cluster = TestCluster::start_separate(|config| {
        let roles = [(Role::Meta, &inner), (Role::Storage, &inner), (Role::Proxy, &outer)];
        roles.into_iter().fold(Config { nodes: 1, ..config }, |config, (role, files)| {
            let key = if role == Role::Proxy { "plain_listener_tls" } else { "tls_cluster" };
            let config =
                config.option(role, key, "optional").option(role, "tls_cert_file", files.cert.display());
            let config = config.option(role, "tls_key_file", files.key.display());
            config.option(role, "tls_ca_cert_file", files.ca.as_ref().unwrap().display())
        })
    })
    .await;
    let meta = &cluster.meta_addresses()[0];
    let of_nodes = format!("inner.crt of meta {meta} and storage storage-1 expires at");
    complains(meta, &[&of_nodes, "outer.crt of proxy "]).await;
    for name in ["inner", "outer"] {
        issue(name, 31);
    }
    wait::until("the new certificates pass", TIMEOUT, async || cluster.miraft("doctor")).await;
}
