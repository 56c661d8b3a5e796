//! Runs the scripted and random command tests of `crates/commands`, which normally use an in-memory store,
//! against a real cluster.

use command_kit::{
    families,
    script::{self, Scenario, Step},
    server::Client,
};
use miraft_tests::cluster::{self, TestCluster};

/// The scenarios that cannot run on a real cluster, because they depend on the in-memory store's clock, on
/// memory usage, or on a refusal specific to the cluster listener.
const LEFT_OUT: [&str; 6] = [
    "keys of two slots [here]",
    "HEXPIRE and its kin [here]",
    "conditions of HEXPIRE [here]",
    "HGETEX [here]",
    "what is stored [here]",
    "SORT refuses patterns that may lead to another slot [here]",
];

/// Returns true if the scenario can run on a real cluster: it is not excluded, does not advance the clock,
/// and has no blocking command.
fn goes_on(scenario: &&Scenario) -> bool {
    let waits = |argv: &[Vec<u8>]| {
        let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
        commands::resolve(&argv).is_ok_and(|spec| spec.timeout.is_some())
    };
    let goes_on = |step: &Step| match step {
        Step::Advance(_) => false,
        Step::Command { argv, .. } => !waits(argv),
        Step::Database(_) => true,
    };
    !LEFT_OUT.contains(&scenario.name.as_str()) && scenario.steps.iter().all(goes_on)
}

// covers: D1, D2, D6
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_answers_as_expected() {
    // Use a separate cluster, because the scenarios flush all databases.
    let cluster = TestCluster::start_with(cluster::three_groups).await;
    let address = cluster.plain();
    let failures = tokio::task::spawn_blocking(move || {
        let mut client = Client::dial(&address);
        let scenarios = script::all();
        let scenarios = scenarios.iter().filter(goes_on);
        let failures: Vec<String> =
            scenarios.flat_map(|scenario| script::failures_of(&mut client, scenario)).collect();
        families::compare(&mut client, 4000);
        failures
    });
    let failures = failures.await.unwrap();
    assert!(failures.is_empty(), "{} differ\n{}", failures.len(), failures.join("\n"));
}
