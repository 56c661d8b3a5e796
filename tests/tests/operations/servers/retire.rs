//! Tests `miraft cluster retire`.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
};

use miraft_tests::{
    binary,
    hosts::{Hosts, text},
    keys::Keys,
    resp::run,
    wait,
};

use super::support::{TIMEOUT, ask, until_healthy, until_logged, until_members, until_meta_works};

/// Retires `host`, asking the meta address of `at`. Returns the outcome or the refusal.
fn retire(hosts: &Hosts, host: u8, at: u8) -> Result<String, String> {
    let report = ask(hosts, at, &format!("cluster retire {} --yes", hosts.address(host)))?;
    Ok(report["done"].as_str().unwrap().to_owned())
}

/// Starts to retire `host`, and kills the command once it reports its first step.
fn interrupt_retirement(hosts: &Hosts, host: u8) {
    let mut command = Command::new(binary("miraft"));
    command.args(["cluster", "retire", &hosts.address(host), "--meta", &hosts.meta(host)]);
    let mut child = command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut said = Vec::new();
    let lines = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    let has_begun = lines.inspect(|line| said.push(line.clone())).any(|line| line.starts_with("moving its"));
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(has_begun, "{said:?}");
}

async fn announced(hosts: &Hosts, at: u8) -> String {
    run(&mut hosts.client(at).await, "CLUSTER NODES").await
}

#[tokio::test]
async fn a_running_founder_and_a_dead_server_are_retired() {
    let (mut hosts, mut keys) = (Hosts::new(1), Keys::default());
    (1..=3).for_each(|host| hosts.start(host));
    keys.write(&hosts.plain(1)).await;
    until_members(&hosts, &[1, 2, 3], &[]).await;
    until_healthy(&hosts, 1).await;
    let refused = retire(&hosts, 1, 1).unwrap_err();
    assert!(refused.contains("start another server first") && refused.lines().count() == 1, "{refused}");
    assert!(retire(&hosts, 9, 1).unwrap_err().contains("has no server"));

    // The founder leads meta, and is the only host in everybody's `join`.
    hosts.start(4);
    until_logged(&hosts, 4, "ready: redis-cli").await;
    until_healthy(&hosts, 4).await;
    interrupt_retirement(&hosts, 1);
    keys.write(&hosts.plain(2)).await;
    assert_eq!(retire(&hosts, 1, 1), Ok(format!("{} is retired", hosts.address(1))));
    assert_eq!(hosts.ended(1).await, Some(2), "systemd does not restart it");
    until_members(&hosts, &[2, 3, 4], &[]).await;
    assert_eq!(retire(&hosts, 1, 4), Ok(format!("{} is already retired", hosts.address(1))));

    fs::remove_file(hosts.log(1)).unwrap();
    hosts.start(1);
    assert_eq!(hosts.ended(1).await, Some(2));
    assert!(text(&hosts.log(1)).contains("this server was retired"));
    let nodes = announced(&hosts, 2).await;
    assert!(!nodes.contains(&format!("{}:", hosts.address(1))), "{nodes}");
    until_healthy(&hosts, 2).await;

    // With an empty directory the founder returns as a spare, and takes the place of a dead server.
    fs::remove_dir_all(hosts.data_dir(1)).unwrap();
    hosts.start(1);
    until_logged(&hosts, 1, "ready: redis-cli").await;
    until_healthy(&hosts, 1).await;
    hosts.kill(3);
    until_meta_works(&hosts, 2, "without-the-third").await;
    wait::until_true("it is seen to be down", TIMEOUT, async || {
        ask(&hosts, 2, "doctor")
            .is_err_and(|said| said.contains(&format!("the machine {} is down", hosts.address(3))))
    })
    .await;
    retire(&hosts, 3, 2).unwrap();
    until_members(&hosts, &[1, 2, 4], &[]).await;
    until_healthy(&hosts, 1).await;
    assert_eq!(announced(&hosts, 1).await.matches(" connected").count(), 3);
    hosts.kill(2);
    keys.assert_there(&hosts.plain(1)).await;
}
