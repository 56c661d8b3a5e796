//! Checks that `./run` names what would spoil a long build before it begins, and that it waits for apt.

use std::{
    fs,
    net::TcpListener,
    os::unix::fs::PermissionsExt as _,
    process::{Command, Output},
};

use crate::architecture::root;

/// Runs a line of bash that may call the functions of `./run`.
pub fn in_shell(line: &str) -> Output {
    let script = format!(
        "set -euo pipefail; for part in install rocksdb build checkouts release test; do . tools/$part.sh; done; {line}"
    );
    Command::new("bash").args(["-c", &script]).current_dir(root()).output().unwrap()
}

/// Runs `./run` as on a new machine where cargo builds nothing, with these variables and so many free gigabytes. Returns
/// the last line of its errors.
fn last_words(arguments: &str, variables: &[(&str, &str)], free_gb: u32) -> String {
    let home = tempfile::tempdir().unwrap();
    let bin = home.path().join(".cargo/bin");
    fs::create_dir_all(&bin).unwrap();
    let cargo = r#"[ "$1" != --version ] || exec echo cargo 9.0.0; echo "the build begins" >&2; exit 1"#;
    let df = format!("echo Avail; echo {free_gb}");
    for (name, script) in [("cargo", cargo), ("df", &df), ("apt-get", "exit 1")] {
        fs::write(bin.join(name), format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(bin.join(name), fs::Permissions::from_mode(0o755)).unwrap();
    }
    let mut run = Command::new(root().join("run"));
    run.args(arguments.split(' '))
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap())
        .env("HOME", home.path());
    run.envs([("ROCKSDB_LIB_DIR", "."), ("LIBCLANG_PATH", "."), ("CXX", "c++")])
        .envs(variables.iter().copied());
    let output = run.output().unwrap();
    assert!(!output.status.success());
    String::from_utf8(output.stderr).unwrap().lines().last().unwrap().to_owned()
}

#[test]
fn a_missing_compiler_is_named_before_the_build() {
    for variable in ["CC", "CXX"] {
        let said = last_words("build quick", &[(variable, "no-such-compiler")], 100);
        assert!(said.contains("no-such-compiler") && said.contains("build-essential"), "{said}");
    }
}

#[test]
fn too_little_disk_is_named_before_the_build() {
    for command in ["build", "test", "test full", "dev --quick --port 0 --plain-port 0"] {
        let said = last_words(command, &[], 1);
        assert!(said.contains("1 GB are free") && said.contains("CARGO_TARGET_DIR"), "{command}: {said}");
    }
    assert_eq!(last_words("build", &[], 100), "the build begins");
}

#[test]
fn a_taken_port_is_named_before_the_build() {
    let port = miraft_tests::free_port();
    let _listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
    for (arguments, option) in [
        (format!("dev --quick --port {port} --plain-port 0"), " --port"),
        (format!("dev --port=0 --servers --plain-port={}", port - 2), " --plain-port"),
    ] {
        let said = last_words(&arguments, &[], 100);
        assert!(said.contains("is taken") && said.contains(option), "{arguments}: {said}");
    }
    let free = miraft_tests::free_port();
    assert_eq!(
        last_words(&format!("dev --servers 1 --port {free} --plain-port 0"), &[], 100),
        "the build begins"
    );
}

#[test]
fn an_installation_waits_for_the_lock_of_apt_but_not_after_another_error() {
    for (error, is_installed) in
        [("Could not get lock /var/lib/apt/lists/lock", true), ("Unable to locate package", false)]
    {
        let dir = tempfile::tempdir().unwrap();
        // No command runs as root. The first call of apt-get fails.
        let output = in_shell(&format!(
            r#"cd {dir:?}; root_is_possible=true; apt-get() {{ :; }}; sleep() {{ :; }}
            as_root() {{
                [ "$1" != tee ] || cat
                [[ $* == *apt-get* ]] || return 0
                if mkdir tried 2>/dev/null; then echo "E: {error}" >&2 && return 100; fi
                echo "$*" >last
            }}
            install_packages sample"#,
            dir = dir.path()
        ));
        let said = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.success(), is_installed, "{said}");
        assert!(said.contains(error) && said.contains("waiting") == is_installed, "{said}");
        let last = fs::read_to_string(dir.path().join("last")).unwrap_or_default();
        assert_eq!(last.ends_with(" sample\n"), is_installed, "{last}");
    }
}
