//! Tests the archive of `miraft report`.

use std::process::Command;

use miraft_tests::{hosts::Hosts, resp::run, wait};

use super::support::{TIMEOUT, ask};

/// Makes a report, and returns the names and the content of its files.
fn report(hosts: &Hosts, name: &str) -> (String, String) {
    let file = hosts.dir().join(name);
    ask(hosts, 1, &format!("report {}", file.display())).unwrap();
    let tar = |flags| {
        String::from_utf8(Command::new("tar").arg(flags).arg(&file).output().unwrap().stdout).unwrap()
    };
    (tar("-tzf"), tar("-xOzf"))
}

#[tokio::test]
async fn a_report_has_each_machine_that_answers_and_no_value_or_secret() {
    let mut hosts = Hosts::new(3);
    for host in 1..=3 {
        let mut command = hosts.server(host);
        command.env("MIRAFT_PROXY_ACL_USERS", "app on >hush-password ~* +@all");
        command.args(["--masterauth", "hush-origin"]);
        hosts.spawn(host, command);
    }
    for host in 1..=3 {
        hosts.wait_for_vote(host).await;
    }
    let mut client = hosts.client(2).await;
    for command in [
        "CONFIG SET slowlog-log-slower-than 0",
        "SET hush-key hush-value",
        "EVAL redis.log(redis.LOG_WARNING,ARGV[1]) 0 hush-logged",
    ] {
        run(&mut client, command).await;
    }
    let hash = run(&mut client, "ACL LIST").await.split_once('#').unwrap().1[..64].to_owned();
    wait::until_true("the command is reported", TIMEOUT, async || {
        ask(&hosts, 1, "top").unwrap().to_string().contains("hush-value")
    })
    .await;
    let (names, content) = report(&hosts, "whole.tar.gz");
    assert_eq!(names.lines().filter(|name| name.ends_with("/log.txt")).count(), 3, "{names}");
    for part in [
        "this replica now leads",
        "miraft_proxy_commands",
        "miraft_meta_term",
        "acl_users is set",
        "meta-quorum",
        "\"SET\"",
    ] {
        assert!(content.contains(part), "{part} is missing");
    }
    assert_eq!(content.lines().find(|line| line.contains("hush") || line.contains(&hash)), None);
    assert!(
        ask(&hosts, 1, &format!("report {}", hosts.dir().join("whole.tar.gz").display()))
            .unwrap_err()
            .contains("exists")
    );

    hosts.kill(2);
    hosts.kill(3);
    let (names, content) = report(&hosts, "partial.tar.gz");
    assert!(
        names.contains(&format!("{}_7300/log.txt", hosts.address(1))) && names.contains("state.json"),
        "{names}"
    );
    assert!(
        [2, 3].iter().all(|host| content.contains(&format!("storage at {}:7400: ", hosts.address(*host))))
    );
}
