//! Tests that `--check-config` and a start agree about files, directories and ports, and that a mistake ends
//! both with status 2.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

use miraft_tests::binary;
use tempfile::TempDir;

use super::{Running, text};

/// Returns a directory with certificates, and with a bad file of each kind.
fn files() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(miraft(dir.path(), "certs --dir .", "").0, Some(0));
    for (name, content) in [("short", "hush"), ("users.acl", "user a on +nonsense"), ("proxy.conf", "x y")] {
        fs::write(dir.path().join(name), content).unwrap();
    }
    dir
}

/// Runs `miraft` in `dir`, with `config` as its file unless that is empty; ` | ` separates lines. Returns its
/// status and all its output.
fn miraft(dir: &Path, words: &str, config: &str) -> (Option<i32>, String) {
    let mut command = Command::new(binary("miraft"));
    command.args(words.split(' ')).current_dir(dir).env_clear();
    if !config.is_empty() {
        fs::write(dir.join("miraft.toml"), config.replace(" | ", "\n")).unwrap();
        command.args(["--config", "miraft.toml"]);
    }
    let output = command.output().unwrap();
    (output.status.code(), text(&[output.stdout, output.stderr].concat()))
}

fn has_no_directories(dir: &Path) -> bool {
    fs::read_dir(dir).unwrap().all(|entry| entry.unwrap().path().is_file())
}

#[test]
fn a_mistake_fails_the_check_and_the_start_alike() {
    const ALL: &str = "meta storage proxy server";
    let tls = |cert: &str, key: &str| {
        format!("tls_cert_file = '{cert}.crt' | tls_key_file = '{key}.key' | tls_ca_cert_file = 'ca.crt'")
    };
    let dir = files();
    for (programs, config, cause) in [
        (ALL, "cluster_secret_file = 'missing'", "cannot read missing"),
        (ALL, "cluster_secret_file = 'short'", "at least 16 characters"),
        (ALL, &format!("tls_cluster = 'yes' | {}", tls("server", "admin")), "does not match"),
        (ALL, &format!("tls_cluster = 'yes' | {}", tls("admin", "admin")), "but needs the role"),
        (ALL, &format!("tls_http = true | {}", tls("missing", "server")), "cannot read missing.crt"),
        ("meta storage server", "data_dir = 'short/data'", "short is a file"),
        ("meta storage", "listen = '0.0.0.0:0'", "listens on every address"),
        ("meta storage proxy", "listen = '127.0.0.1:1' | http_listen = '127.0.0.1:1'", "also the port of"),
        ("proxy", "aclfile = 'users.acl'", "users.acl:1"),
        ("proxy", "settings_file = 'proxy.conf'", "no such setting"),
        ("proxy", &format!("cluster_listener_tls = 'yes' | {}", tls("server", "admin")), "does not match"),
        ("server", "proxy.aclfile = 'users.acl'", "users.acl:1"),
        ("server", "proxy.workers = 0", "at least 1"),
        ("server", "proxy.lisen = 1", "did you mean `listen`"),
        ("server", "meta.listen = '127.0.0.1:7301'", "join = [\"127.0.0.1:7301\"]"),
        ("server", "storage.listen = '127.0.0.1:6380'", "also the port of [storage] `listen`"),
        ("server", "roles = ['proxy']", "must run a meta node"),
        ("server", "join = ['a'] | advertise = 'a' | allow_open_ports = false", "openssl rand -hex 32"),
        ("server", "join = ['a'] | advertise = 'a' | proxy.requirepass = 'hush'", "get past the password"),
    ] {
        for program in programs.split(' ') {
            // The check comes first, so that a server which would run is never started.
            for words in [&format!("{program} --check-config"), program] {
                let (status, said) = miraft(dir.path(), words, config);
                assert!(status == Some(2) && said.contains(cause), "{words} with {config}: {said}");
            }
        }
    }
    assert!(has_no_directories(dir.path()));
}

#[test]
fn the_check_also_finds_obstacles_that_may_pass() {
    let dir = files();
    for (program, config, cause) in [
        ("storage", "data_dir = '/proc/miraft'", "cannot use /proc/miraft"),
        ("server", "storage.archive = '/proc/backups'", "does not exist"),
        // A DNS label cannot be this long, so no name server is asked.
        ("server", &format!("join = ['{}']", "x".repeat(64)), "cannot resolve"),
        ("proxy", "listen = '198.51.100.1:6379'", "cannot listen on"),
        ("server", "join = ['127.0.0.1'] | meta.listen = '127.0.0.1:7301'", "this node at `127.0.0.1:7300`"),
    ] {
        let (status, said) = miraft(dir.path(), &format!("{program} --check-config"), config);
        assert!(status == Some(2) && said.contains(cause), "{config}: {said}");
        assert_eq!(miraft(dir.path(), &format!("{program} --dump-config"), config).0, Some(0), "{config}");
    }
    let good = "tls_cluster = 'yes' | tls_cert_file = 'server.crt' | tls_key_file = 'server.key' | \
                tls_ca_cert_file = 'ca.crt'";
    for program in ["meta", "storage", "proxy", "server"] {
        let (status, said) = miraft(dir.path(), &format!("{program} --check-config"), good);
        assert!(status == Some(0) && said.contains("is valid"), "{said}");
    }
    assert!(has_no_directories(dir.path()));
}

#[test]
fn the_packages_example_needs_a_secret_as_soon_as_it_joins() {
    let dir = tempfile::tempdir().unwrap();
    let example = &test_kit::repository_text("deploy/package/config/miraft.toml");
    let check = |config: &str| miraft(dir.path(), "server --check-config --data-dir data", config);
    assert_eq!(check(example).0, Some(0));
    let joined = example.replace("#join = ", "advertise = '10.0.0.1'\njoin = ");
    let with_placeholder = joined.replace("#cluster_secret", "cluster_secret");
    for (config, words) in [(&joined, "openssl rand"), (&with_placeholder, "placeholder")] {
        let (status, said) = check(config);
        assert!(status == Some(2) && said.contains("1 problem") && said.contains(words), "{said}");
    }
    assert_eq!(check(&with_placeholder.replace("...", "a-secret-for-this-test")).0, Some(0));
}

#[test]
fn the_password_is_never_printed() {
    let dir = tempfile::tempdir().unwrap();
    for (program, table) in [("proxy", ""), ("server", "[proxy] | ")] {
        for (value, expected) in [("'86753091'", 0), ("86753091", 2), ("86753091x", 2), ("'86753091", 2)] {
            let config = format!("{table}requirepass = {value}");
            let (status, said) = miraft(dir.path(), &format!("{program} --dump-config"), &config);
            assert!(status == Some(expected) && !said.contains("86753091"), "{config}: {said}");
        }
        let config = format!("{table}config_set = ['masterauth 86753091', 'hz 20']");
        let (_, said) = miraft(dir.path(), &format!("{program} --dump-config"), &config);
        assert!(said.contains(r#"["hz 20"]"#) && !said.contains("86753091"), "{said}");
    }
}

#[test]
fn a_data_directory_is_closed_to_other_users() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("empty")).unwrap();
    fs::set_permissions(dir.path().join("empty"), fs::Permissions::from_mode(0o755)).unwrap();
    for (name, expected) in [("new/meta", 0o700), ("empty", 0o750)] {
        let _running = Running::until("serves", "miraft-meta", dir.path(), &["--data-dir", name]);
        assert_eq!(fs::metadata(dir.path().join(name)).unwrap().permissions().mode() & 0o777, expected);
    }
}
