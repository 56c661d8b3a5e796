//! Servers and commands that take the password from a file.

use std::{fs, process::Command};

use miraft_tests::{
    binary,
    hosts::{Hosts, text},
    miraft,
    resp::Connection,
};

use super::support::{ask, expect, until_logged};

#[tokio::test]
async fn a_server_and_its_commands_take_the_password_from_a_file() {
    let mut hosts = Hosts::new(1);
    let file = hosts.dir().join("password").display().to_string();
    fs::write(&file, "\u{feff}two words \r\n \t\r\n").unwrap();
    let mut server = hosts.server(1);
    server.args(["--requirepass-file", &file]).env("MIRAFT_PROXY_REQUIREPASS", "overridden");
    hosts.spawn(1, server);
    until_logged(&hosts, 1, "ready: redis-cli").await;
    let mut client = Connection::open(&hosts.plain(1)).await.unwrap();
    expect(&mut client, &[("GET a", "NOAUTH"), ("AUTH overridden", "WRONGPASS")]).await;
    assert_eq!(client.call(["AUTH", "two words "]).await.unwrap().text(), "OK");
    assert!(!text(&hosts.log(1)).contains("two words"));

    let config = hosts.dir().join("miraft.toml").display().to_string();
    fs::write(&config, format!("[proxy]\nrequirepass_file = '{file}'")).unwrap();
    for (words, logs_in) in [
        ("doctor".to_owned(), false),
        (format!("doctor --password-file {file}"), true),
        (format!("doctor --config {config}"), true),
    ] {
        let said = ask(&hosts, 1, &words).map_or_else(|said| said, |report| report.to_string());
        assert!(said.contains("findings"), "{words}: {said}");
        assert_eq!(said.contains("not logged in"), !logs_in, "{words}: {said}");
    }

    let convert = "cluster namespaces add users --convert --user default";
    ask(&hosts, 1, &format!("{convert} --password-file {file}")).unwrap();
    // The variable serves `--user` too, and the file overrides it.
    for (variable, flags) in [("two words ", &[][..]), ("wrong", &["--password-file", file.as_str()][..])] {
        let mut command = Command::new(binary("miraft"));
        command.args(convert.split(' ')).args(["--meta", &hosts.meta(1)]).args(flags);
        let output = command.env("REDISCLI_AUTH", variable).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    fs::write(&file, "next").unwrap();
    ask(&hosts, 1, &format!("cluster reset-password --password-file {file}")).unwrap();
    expect(&mut client, &[("AUTH next", "OK")]).await;
    fs::remove_file(&file).unwrap();
    let refusal = ask(&hosts, 1, &format!("cluster reset-password --config {config}")).unwrap_err();
    assert!(refusal.contains("cannot read"), "{refusal}");
}

#[tokio::test]
async fn an_editor_changes_no_file_of_a_secret_of_users_or_of_a_key() {
    let mut hosts = Hosts::new(1);
    let [secret, plain_secret, users, certs] = ["secret", "plain-secret", "users.acl", "certs"]
        .map(|name| hosts.dir().join(name).display().to_string());
    let save = |file: &str, text: &str| {
        fs::write(file, format!("\u{feff}{text}\n \n\n").replace('\n', "\r\n")).unwrap()
    };
    fs::write(&plain_secret, "0123456789\nabcdefghij").unwrap();
    save(&secret, "0123456789\nabcdefghij");
    save(&users, "user ann on >first +@all");
    miraft(["certs", "--dir", &certs]).unwrap();
    let mut server = hosts.server(1);
    for (flag, name) in [
        ("--tls-cert-file", "server.crt"),
        ("--tls-key-file", "server.key"),
        ("--tls-ca-cert-file", "ca.crt"),
    ] {
        let file = format!("{certs}/{name}");
        save(&file, &text(file.as_ref()));
        server.args([flag, &file]);
    }
    server
        .args(["--tls-cluster", "optional", "--cluster-secret-file", &secret])
        .env("MIRAFT_PROXY_ACLFILE", &users);
    hosts.spawn(1, server);
    let mut client = hosts.client(1).await;
    ask(&hosts, 1, &format!("cluster nodes --cluster-secret-file {plain_secret}")).unwrap();
    expect(&mut hosts.client(1).await, &[("AUTH ann first", "OK")]).await;
    save(&users, "user ann on >second +@all");
    expect(&mut client, &[("ACL LOAD", "OK"), ("AUTH ann second", "OK")]).await;
}

#[test]
fn an_unusable_password_file_is_refused_without_quoting_it() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("password").display().to_string();
    let expect_refusal = |words: &str, reason: &str| {
        let said = miraft(words.split(' ').chain([file.as_str()])).unwrap_err();
        assert!(said.contains("status: 2") && said.contains(reason) && !said.contains("hush"), "{said}");
    };
    let expect_refusals = |reason: &str| {
        expect_refusal("server --check-config --requirepass-file", reason);
        expect_refusal("proxy --check-config --requirepass-file", reason);
        expect_refusal(&format!("doctor --dir {} --password-file", dir.path().display()), reason);
    };
    expect_refusals("cannot read");
    for (content, reason) in [
        (b"\n".to_vec(), "is empty"),
        (b"hush\nhush\n".to_vec(), "several lines"),
        (b"hush\xff".to_vec(), "is not text"),
        (b"hush".repeat(5000), "too large"),
    ] {
        fs::write(&file, content).unwrap();
        expect_refusals(reason);
    }
    expect_refusal("proxy --check-config --requirepass hush --requirepass-file", "set only one");
}
