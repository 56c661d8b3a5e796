//! Checks that all builds share their foreign crates, and that nothing of the tests ships (ADR 6).

use std::{collections::BTreeSet, fs, os::unix::fs::PermissionsExt as _};

use crate::architecture::{FOR_TESTS, all_sources, cargo, expect_none, root};

/// Returns a line such as `tokio v1.0.0:fs,net` for each crate that cargo compiles for `selection`.
fn compiled(selection: &str) -> BTreeSet<String> {
    let tree = cargo(&format!("tree --prefix none --format {{p}}:{{f}} {selection}"));
    tree.lines()
        .filter(|line| !line.is_empty())
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect()
}

fn name(line: &str) -> &str {
    line.split(' ').next().unwrap()
}

fn members() -> Vec<String> {
    compiled("--workspace --depth 0").iter().map(|line| name(line).to_owned()).collect()
}

/// Returns the crate and the features of each compilation that a command of cargo would run. Unlike `cargo tree`, this
/// keeps the dependencies of build scripts apart from those of programs.
fn units(command: &str) -> BTreeSet<String> {
    let graph = cargo(&format!("{command} -Z unstable-options --unit-graph"));
    let graph: serde_json::Value = serde_json::from_str(&graph).unwrap();
    graph["units"]
        .as_array()
        .unwrap()
        .iter()
        .map(|unit| format!("{} {}", unit["pkg_id"], unit["features"]))
        .collect()
}

#[test]
#[ignore = "full: computes for several seconds"]
fn one_crate_has_the_features_of_the_whole_workspace() {
    let shared = units("test --workspace");
    let tests = members().into_iter().map(|member| format!("test -p {member} -p workspace-hack"));
    let mut offenders = Vec::new();
    for command in tests.chain(["test", "build --workspace --bins"].map(str::to_owned)) {
        offenders.extend(units(&command).difference(&shared).map(|unit| format!("{command}: {unit}")));
    }
    expect_none("crates that are compiled twice; add the new dependency to crates/workspace-hack", offenders);
}

#[test]
fn plain_cargo_selects_every_crate_of_the_product() {
    let selected = compiled("--depth 0");
    let product = members().into_iter().filter(|member| !FOR_TESTS.contains(&member.as_str()));
    assert_eq!(selected.iter().map(|line| name(line)).collect::<Vec<_>>(), product.collect::<Vec<_>>());
}

/// `cargo install --git` refuses a repository with binaries in several packages, and `cargo run` needs a default.
#[test]
fn one_package_has_all_programs() {
    let metadata: serde_json::Value =
        serde_json::from_str(&cargo("metadata --format-version 1 --no-deps")).unwrap();
    let mut programs = BTreeSet::new();
    for package in metadata["packages"].as_array().unwrap() {
        for target in
            package["targets"].as_array().unwrap().iter().filter(|target| target["kind"][0] == "bin")
        {
            assert_eq!([&package["name"], &package["default_run"]], ["miraft-cli", "miraft"], "{target}");
            programs.insert(target["name"].as_str().unwrap());
        }
    }
    assert_eq!(programs, ["miraft", "miraft-meta", "miraft-proxy", "miraft-storage"].into());
}

#[test]
fn the_product_has_nothing_of_the_tests() {
    let is_of_tests = |line: &String| {
        let features = line.rsplit_once(':').unwrap().1;
        features.split(',').any(|feature| ["test-util", "planted-bugs"].contains(&feature))
            || [FOR_TESTS, &["turmoil", "proptest", "redis"]].concat().contains(&name(line))
    };
    let found = |selection| compiled(selection).into_iter().filter(is_of_tests).collect::<Vec<_>>();
    expect_none("parts of the tests in the product", found("-p miraft-cli -e no-dev"));
    expect_none("parts of the tests in plain `cargo build`", found("-e no-dev"));
    let in_tests = found("--workspace");
    assert!(
        ["tokio", "planted"].iter().all(|own| in_tests.iter().any(|line| name(line) == *own)),
        "{in_tests:?}"
    );
    for file in ["deploy/Dockerfile", "tools/build.sh"] {
        assert!(fs::read_to_string(root().join(file)).unwrap().contains("--locked -p miraft-cli"), "{file}");
    }
}

#[test]
fn every_planted_bug_has_a_test() {
    let listed = fs::read_to_string(root().join("crates/planted/src/lib.rs")).unwrap();
    let variants = listed.split_once("pub enum Bug {").unwrap().1.split_once('}').unwrap().0;
    let bugs: Vec<&str> = variants.lines().filter_map(|line| line.trim().strip_suffix(',')).collect();
    assert!(!bugs.is_empty());
    let mut tests = all_sources();
    tests.retain(|(path, _)| path.contains("/tests/"));
    // The simulation's tests name a bug as its command line does: "stale-read".
    let simulated = fs::read_to_string(root().join("tests/sim/tests/main.rs")).unwrap().replace('-', "");
    let is_planted = |bug: &str| {
        simulated.contains(&format!("\"{}\"", bug.to_lowercase()))
            || tests.iter().any(|(_, text)| text.contains(&format!("Bug::{bug}")))
    };
    expect_none(
        "bugs that no test plants",
        bugs.into_iter().filter(|bug| !is_planted(bug)).map(Into::into).collect(),
    );
}

#[test]
#[ignore = "full: needs Python"]
fn benchmarks_refuse_a_quick_build() {
    let dir = tempfile::tempdir().unwrap();
    let program = dir.path().join("miraft");
    daemon::build::record(daemon::build::Build { commit: "0", kind: daemon::build::Kind::Quick });
    fs::write(&program, format!("#!/bin/sh\necho 'miraft {}'\n", daemon::build::version())).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    for (script, more) in [("compare.py", &[][..]), ("growth.py", &["--redis", "redis-server"])] {
        let mut python = test_kit::tool("python3");
        python.arg("-B").arg(root().join("tests/bench").join(script)).arg("--bin").arg(dir.path()).args(more);
        let output = python.output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains("is a quick build"), "{script}: {said}");
    }
}
