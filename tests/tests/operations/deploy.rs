//! Tests the contents of `deploy`: configuration files, compose layouts and scripts, the Helm chart and the
//! alerts.
//!
//! The scripts in `deploy/tests` do the work and report their steps on standard error. If a script
//! lacks an external tool, it says so and the test counts as skipped.

use std::{
    collections::BTreeSet,
    fs,
    io::{BufRead as _, BufReader},
    path::PathBuf,
    process::{Command, Stdio},
};

use miraft_tests::{binary, python::python};

/// The exit status with which a test script reports that a required tool is missing.
const STATUS_SKIPPED: i32 = 77;

fn deploy() -> PathBuf {
    test_kit::repository_path("deploy")
}

/// Returns the directory that contains the built binaries.
fn binaries() -> PathBuf {
    binary("miraft").parent().unwrap().to_owned()
}

/// Runs a test script, which must pass or be skipped. Its last line of errors gives the reason for a failure or a skip,
/// and a line that begins with `skipped:` names a part that it has left out.
#[track_caller]
fn run_script(command: &mut Command) {
    let mut script = command.stderr(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(script.stderr.take().unwrap()).split(b'\n');
    let lines = lines.map(|line| String::from_utf8_lossy(&line.unwrap()).into_owned());
    let lines: Vec<String> = lines.inspect(|line| eprintln!("{line}")).collect();
    let status = script.wait().unwrap();
    let reason = lines.last().map_or("", String::as_str);
    if status.code() == Some(STATUS_SKIPPED) {
        return test_kit::skip(reason.trim_start_matches("skipped: "));
    }
    assert!(status.success(), "{status}: {reason}");
    lines.iter().filter_map(|line| line.strip_prefix("skipped: ")).for_each(test_kit::skip);
}

/// Runs a test script that packs the built program, with these further arguments.
#[track_caller]
fn run_packing_script(name: &str, arguments: &[&str]) {
    run_script(
        Command::new(deploy().join("tests").join(name)).arg("--prebuilt").arg(binaries()).args(arguments),
    );
}

#[test]
fn shipped_configuration_files_are_valid() {
    let mut checked = BTreeSet::new();
    for entry in fs::read_dir(deploy().join("config")).unwrap() {
        let file = entry.unwrap().path();
        let process = file.file_stem().unwrap().to_str().unwrap().to_owned();
        let mut server = Command::new(binary("miraft"));
        server.args([process.as_str(), "--check-config", "--config"]).arg(&file);
        // A deployment gives the address and the volume.
        let variable = |key: &str| format!("MIRAFT_{}_{key}", process.to_uppercase());
        server.env_clear();
        if process != "proxy" {
            server.env(variable("ADVERTISE"), "198.51.100.1:7300").env(variable("DATA_DIR"), "data");
        }
        let output = server.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        checked.insert(process);
    }
    assert_eq!(checked, ["meta", "proxy", "server", "storage"].map(str::to_owned).into());
}

/// Returns the variable names in `text` that begin with `MIRAFT_` and directly follow `before`.
fn variables(text: &str, before: &str) -> BTreeSet<String> {
    let is_part = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
    text.split(before)
        .skip(1)
        .map(|rest| rest.split(|c| !is_part(c)).next().unwrap_or_default())
        .filter(|name| name.starts_with("MIRAFT_"))
        .map(str::to_owned)
        .collect()
}

#[test]
fn every_setting_of_the_compose_files_is_in_the_example() {
    let read = |name: &str| fs::read_to_string(deploy().join(name)).unwrap();
    let layouts =
        ["servers.yml", "yml", "6node.yml"].map(|end| read(&format!("docker-compose.{end}"))).concat();
    let files = layouts + &["base.yml", "lib.sh", "../compose.yaml"].map(read).concat();
    let (used, named) = (variables(&files, "${"), variables(&read(".env.example"), "\n#"));
    assert!(!used.is_empty());
    assert_eq!(used, named);
}

// covers: O1, T18
#[test]
fn the_compose_layout_of_servers_works() {
    run_packing_script("compose.sh", &["servers"]);
}

// covers: O1, T18
#[test]
fn the_compose_layout_of_six_nodes_works() {
    run_packing_script("compose.sh", &["6node"]);
}

#[test]
#[ignore = "the other two layouts cover its features"]
fn the_compose_layout_of_separate_programs_works() {
    run_packing_script("compose.sh", &["parts"]);
}

#[test]
fn the_compose_layout_of_the_checkout_works() {
    run_packing_script("checkout.sh", &[]);
}

#[test]
fn the_image_runs_in_place_of_redis() {
    run_packing_script("in-place-of-redis.sh", &[]);
}

#[test]
#[ignore = "compiles the program in a container"]
fn the_image_compiles_foreign_crates_once() {
    run_script(&mut Command::new(deploy().join("tests/compile.sh")));
}

#[test]
fn the_debian_package_works() {
    run_packing_script("package.sh", &[]);
}

#[test]
#[ignore = "packs and starts every file of a release"]
fn a_release_is_made_and_starts() {
    run_packing_script("release.sh", &[]);
}

#[test]
fn alerts_and_dashboard_use_metrics_that_there_are() {
    run_script(Command::new(python()).arg(deploy().join("tests/alerts.py")));
}

#[test]
fn the_chart_is_valid() {
    let script = deploy().join("tests/chart.py");
    run_script(Command::new(python()).arg(script).arg("--bin").arg(binaries()));
}

#[test]
#[ignore = "installs and runs a Kubernetes node"]
fn the_chart_works_on_kubernetes() {
    run_packing_script("kubernetes/test.sh", &[]);
}
