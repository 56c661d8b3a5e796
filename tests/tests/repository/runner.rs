//! Checks that `./run test` counts only what has run: no skipped, hung or forgotten test passes for a green one.

use std::{collections::BTreeMap, fs, path::Path, process::Command};

use crate::{
    architecture::{all_sources, expect_none, root},
    preflight::in_shell,
};

/// A crate with one test for each way to end.
const SAMPLE: &str = r#"
#[test] fn passes() {}
#[test] fn fails() { panic!() }
#[test] fn hangs() { loop { std::thread::park() } }
#[test] fn skips() { test_kit::skip("it has its reason") }
#[test] fn lacks_a_tool() { test_kit::tool("no-such-tool"); panic!() }
"#;

/// Runs the sample in `dir` through nextest with our configuration, and returns our summary.
fn summary(dir: &Path, skips: &str) -> String {
    let script = r#"target=.; . "$0/tools/test.sh"; : >skips
        cargo nextest run --offline --config-file nextest.toml >log 2>&1; cat log >&2; summarise log skips"#;
    let mut bash = Command::new("bash");
    bash.args(["-c", script]).arg(root()).current_dir(dir).env_clear();
    bash.envs(
        std::env::vars()
            .filter(|(name, _)| name.ends_with("HOME") || name == "PATH" || name.starts_with("RUSTUP")),
    );
    let output = bash.env("MIRAFT_SKIP_LOG", dir.join("skips")).env("MIRAFT_SKIPS", skips).output().unwrap();
    eprintln!("{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "full: compiles a crate, and needs nextest"]
fn the_summary_names_skipped_and_hung_tests_and_a_skip_can_fail() {
    test_kit::tool("cargo-nextest");
    let dir = tempfile::tempdir().unwrap();
    let kit = root().join("tests/kit");
    let manifest = format!(
        "package = {{ name = 'sample', edition = '2024' }}\nlib.path = 'lib.rs'\ndependencies.test-kit.path = {kit:?}"
    );
    let mut config: toml::Value =
        toml::from_str(&fs::read_to_string(root().join(".config/nextest.toml")).unwrap()).unwrap();
    config["profile"].as_table_mut().unwrap().retain(|name, _| name == "default");
    config.as_table_mut().unwrap().remove("test-groups");
    let profile = &mut config["profile"]["default"];
    let mut soon = profile["slow-timeout"].clone();
    soon["period"] = "100ms".into();
    profile["overrides"] =
        vec![BTreeMap::from([("filter", "test(hangs)".into()), ("slow-timeout", soon)])].into();
    for (name, text) in
        [("Cargo.toml", &*manifest), ("lib.rs", SAMPLE), ("nextest.toml", &toml::to_string(&config).unwrap())]
    {
        fs::write(dir.path().join(name), text).unwrap();
    }

    let lenient = summary(dir.path(), "allow");
    for line in [
        "sample skips: it has its reason",
        "sample lacks_a_tool: no-such-tool is not",
        "sample hangs: it hung",
    ] {
        assert!(lenient.contains(line), "{lenient}");
    }
    assert!(lenient.ends_with("\n1 passed, 2 failed, 2 skipped\n"), "{lenient}");
    let strict = summary(dir.path(), "fail");
    assert!(strict.ends_with("\n1 passed, 4 failed, 0 skipped\n"), "{strict}");
}

#[test]
fn an_unknown_filter_is_an_error() {
    for tier in [&["test"][..], &["test", "quick"], &["test", "full"], &["test", "slow", "pipelines"]] {
        let output = Command::new(root().join("run")).args(tier).arg("no_such_name_at_all").output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains("no test has \"no_such_name_at_all\""), "{said}");
    }
}

/// A file that no module declares is not compiled, and its tests would be missed without a word.
#[test]
fn every_file_with_tests_is_part_of_a_program() {
    let sources = all_sources();
    let mut offenders = Vec::new();
    for (path, _) in
        sources.iter().filter(|(path, _)| path.contains("/tests/") && !path.ends_with("/main.rs"))
    {
        let (parent, name) = path.trim_end_matches(".rs").trim_end_matches("/mod").rsplit_once('/').unwrap();
        let parents = ["/main.rs", "/mod.rs", "/lib.rs", ".rs"].map(|end| format!("{parent}{end}"));
        let declares = |(path, text): &(String, String)| {
            parents.contains(path) && text.contains(&format!("mod {name};"))
        };
        if !sources.iter().any(declares) {
            offenders.push(path.clone());
        }
    }
    expect_none("files that no module declares", offenders);
}

/// The full tier selects every library and test program, so only a reason of `#[ignore]` decides between the tiers.
#[test]
fn every_test_is_in_a_tier() {
    let listed = in_shell("slow_tests");
    assert!(listed.status.success());
    let listed = String::from_utf8(listed.stdout).unwrap();
    let slow: Vec<&str> = listed.lines().map(|line| line.trim().split_once(':').unwrap().0).collect();
    assert!(slow.contains(&"running_servers_are_upgraded_one_at_a_time"), "{listed}");
    let mut offenders = Vec::new();
    for (path, text) in all_sources() {
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        let is_test = |line: &&str| line.starts_with("#[test") || line.starts_with("#[tokio::test");
        if (path.contains("/bin/") || path.contains("/examples/")) && lines.iter().any(is_test) {
            offenders.push(format!("{path}: the tests of a program's own source never run"));
        }
        for [attribute, item] in
            lines.array_windows().filter(|[line, _]| is_test(line) || line.starts_with("#[ignore"))
        {
            let is_slow = attribute.starts_with("#[ignore") && !attribute.starts_with("#[ignore = \"full: ");
            if is_slow != slow.iter().any(|name| item.contains(&format!("fn {name}("))) {
                offenders.push(format!("{path}: {attribute} {item}"));
            }
        }
    }
    expect_none(
        "a slow test has `#[ignore = \"reason\"]` right before a name that no other test has",
        offenders,
    );
}

#[test]
fn the_weights_name_tests_that_exist() {
    let config = fs::read_to_string(root().join(".config/nextest.toml")).unwrap();
    let sources = all_sources();
    let items: Vec<&str> = (sources.iter().filter(|(path, _)| path.contains("tests")))
        .flat_map(|(_, text)| text.lines().filter(|line| line.contains("fn ") || line.contains("mod ")))
        .collect();
    let names = config.split("test(").skip(1).flat_map(|rest| rest.split(')').next().unwrap().split("::"));
    let exists = |name: &str| {
        let declarations = [format!("fn {name}"), format!("mod {name}")];
        items.iter().any(|line| declarations.iter().any(|words| line.contains(words)))
    };
    expect_none(
        "names in .config/nextest.toml",
        names.filter(|name| !exists(name)).map(Into::into).collect(),
    );
}

#[test]
fn workflows_only_call_run() {
    for name in ["push", "night", "tag"] {
        let workflow = fs::read_to_string(root().join(format!(".github/workflows/{name}.yml"))).unwrap();
        let steps: Vec<&str> =
            workflow.lines().filter_map(|line| Some(line.split_once(" run: ")?.1)).collect();
        assert!(
            !steps.is_empty() && steps.iter().all(|step| step.starts_with("./run ")),
            "{name}: {steps:?}"
        );
    }
}
