//! Runs the simulation in CI: seeds that must pass, and planted bugs that must be detected. Reproduce a
//! failing seed on any machine with `./run sim --from SEED --seeds 1`.

use std::process::Command;

use simulation::{
    InMemory, Layout,
    suite::{Suite, Verdict},
};
use test_kit::by_tier;

/// The number of seeds within which a planted bug must be detected.
const TRIES: u64 = 30;
const JOBS: usize = 2;

/// Gives way to the tests with real clocks, because simulated time does not suffer from a busy machine.
fn lower_priority() {
    rustix::process::nice(19).unwrap();
}

fn run(suite: &Suite) -> Vec<Verdict> {
    lower_priority();
    suite.run(|_| ()).expect("the runs start")
}

fn suite(seeds: u64, arguments: &[&str]) -> Suite {
    Suite {
        binary: miraft_tests::binary("examples/sim"),
        seeds: (1..=seeds).collect(),
        arguments: arguments.iter().map(|argument| (*argument).to_owned()).collect(),
        repeats: 1,
        jobs: JOBS,
        enough: |verdict| !verdict.is_fine(),
    }
}

/// Every seed gives a linearizable history, exact counters and identical replicas, and progress without faults.
// covers: O7
#[test]
fn seeds_are_fine_and_repeat_themselves() {
    // The first seeds run twice, and must give the same trace.
    let (repeated, seeds) = by_tier((3, 9), (30, 100));
    let mut verdicts = run(&Suite { repeats: 2, ..suite(repeated, &[]) });
    verdicts.extend(run(&Suite { seeds: (repeated + 1..=seeds).collect(), ..suite(0, &[]) }));
    let bad: Vec<&Verdict> = verdicts.iter().filter(|verdict| !verdict.is_fine()).collect();
    assert!(bad.is_empty(), "{bad:#?}");
    let answered = |verdict: &Verdict| match verdict {
        Verdict::Fine(report) => report.operations - report.unknown,
        _ => 0,
    };
    let answered: usize = verdicts.iter().map(answered).sum();
    assert!(answered > 1_000 * seeds as usize, "only {answered} operations had an answer");
    let had_calm = |verdict: &Verdict| matches!(verdict, Verdict::Fine(report) if report.calm_calls > 100);
    assert!(verdicts.iter().all(had_calm), "{verdicts:#?}");
    let has_bundled = |verdict: &&Verdict| matches!(verdict, Verdict::Fine(report) if report.bundled > 0);
    assert!(2 * verdicts.iter().filter(has_bundled).count() > verdicts.len(), "{verdicts:#?}");
}

#[test]
fn logging_does_not_change_a_run() {
    lower_priority();
    let arguments = ["run", "--seed", "208", "--moves", "yes", "--seconds", "10", "--calm", "0"];
    let sim = || Command::new(miraft_tests::binary("examples/sim"));
    let silent = sim().args(arguments).env_remove("RUST_LOG").output().unwrap();
    let logged = sim().args(arguments).env("RUST_LOG", "info").output().unwrap();
    assert!(silent.status.success() && !logged.stderr.is_empty(), "{silent:?}");
    assert_eq!(String::from_utf8(logged.stdout), String::from_utf8(silent.stdout));
}

#[test]
fn only_the_seeds_with_servers_take_the_in_memory_path() {
    let verdicts = run(&Suite { seeds: vec![2, 3], jobs: 1, ..suite(0, &["--seconds", "2", "--calm", "0"]) });
    let [Verdict::Fine(parts), Verdict::Fine(servers)] = &verdicts[..] else { panic!("{verdicts:#?}") };
    assert_eq!((parts.layout, parts.in_memory), (Layout::Parts, InMemory::default()));
    assert_eq!(servers.layout, Layout::Servers);
    let InMemory { batches, direct_reads } = servers.in_memory;
    assert!(0 < direct_reads && direct_reads < batches, "{servers:?}");
}

#[test]
fn clocks_that_are_wrong_one_after_another_expire_no_lock_early() {
    let verdicts = run(&suite(by_tier(3, 12), &["--menu", "clocks"]));
    assert!(verdicts.iter().all(Verdict::is_fine), "{verdicts:#?}");
}

#[test]
fn one_wrong_clock_of_the_two_that_start_after_a_power_loss_expires_no_key_early() {
    let verdicts = run(&suite(by_tier(4, 24), &["--menu", "clocks-at-start", "--seconds", "10"]));
    assert!(verdicts.iter().all(Verdict::is_fine), "{verdicts:#?}");
}

// covers: T5
#[test]
fn groups_serve_after_their_nodes_have_restarted_without_meta() {
    let verdicts =
        run(&suite(by_tier(1, 12), &["--menu", "without-meta", "--layout", "parts", "--seconds", "23"]));
    assert!(verdicts.iter().all(Verdict::is_fine), "{verdicts:#?}");
}

#[test]
fn slots_move_under_all_faults() {
    let seeds = by_tier(4, 30);
    let verdicts = run(&suite(seeds, &["--moves", "yes"]));
    let moves = |verdict: &Verdict| match verdict {
        Verdict::Fine(report) => report.moves,
        bad => panic!("{bad:#?}"),
    };
    assert!(verdicts.iter().map(moves).sum::<usize>() >= seeds as usize, "{verdicts:#?}");
}

#[test]
#[ignore = "needs many seeds"]
fn bugs_of_moves_are_caught() {
    for fault in ["early-take", "skipped-entry", "skipped-range", "repeated-piece", "missed-slots"] {
        is_caught_with(fault, &["--moves", "yes"]);
    }
}

#[test]
fn bugs_of_search_are_caught() {
    for fault in ["unindexed-return", "search-in-hidden-slots"] {
        is_caught_with(fault, &["--moves", "yes"]);
    }
}

#[test]
fn bugs_of_jobs_are_caught() {
    for fault in ["unheld-source", "early-snapshot", "forgotten-staging"] {
        is_caught(fault);
    }
}

#[test]
fn bugs_of_instants_are_caught() {
    for fault in ["open-barrier", "instant-without-returns"] {
        is_caught(fault);
    }
}

#[test]
#[ignore = "needs many seeds"]
fn bugs_of_loans_are_caught() {
    for fault in ["lent-key-is-used", "follower-not-deferred", "return-only-in-memory"] {
        is_caught(fault);
    }
}

#[test]
fn a_cut_that_another_group_ignores_is_caught() {
    is_caught_with("cut-only-in-own-group", &["--bundles", "1"]);
}

#[test]
#[ignore = "needs many seeds"]
fn a_booking_that_is_not_logged_is_caught() {
    is_caught_with("booking-only-in-memory", &["--bundles", "1"]);
}

#[test]
fn bundles_outlast_a_crash_between_their_legs() {
    let arguments = ["--menu", "mid-bundle", "--bundles", "1", "--calm", "0"];
    let verdicts = run(&suite(by_tier(1, 12), &arguments));
    assert!(
        verdicts.iter().all(|it| matches!(it, Verdict::Fine(report) if report.faults > 0)),
        "{verdicts:#?}"
    );
}

/// Returns true if the run produced incorrect data. A run that merely gets stuck does not count.
fn shows_wrong_data(verdict: &Verdict) -> bool {
    let Verdict::Violation(report) = verdict else { return false };
    let violation = report.violation.as_deref().unwrap_or_default();
    ["is not linearizable", "increments were acknowledged", "differs from its", "a wrong copy", "a leak"]
        .iter()
        .any(|words| violation.contains(words))
}

/// Runs seeds with the planted bug `fault`, and asserts that one of them detects it.
fn is_caught(fault: &str) {
    is_caught_with(fault, &[]);
}

fn is_caught_with(fault: &str, more: &[&str]) {
    let hunt = Suite {
        // A second job would mostly run a seed that is not needed.
        jobs: 1,
        enough: shows_wrong_data,
        ..suite(TRIES, &[&["--layout", "parts", "--fault", fault], more].concat())
    };
    let verdicts = run(&hunt);
    assert!(verdicts.iter().any(shows_wrong_data), "{fault} not found: {verdicts:#?}");
}

#[test]
#[ignore = "needs many seeds"]
fn a_stale_read_is_caught() {
    is_caught("stale-read");
}

#[test]
fn a_log_that_lies_about_syncing_is_caught() {
    is_caught("fsync-lie");
}

#[test]
fn a_lost_session_is_caught() {
    is_caught("lost-session");
}

#[test]
fn a_lease_from_old_acknowledgements_is_caught() {
    is_caught("old-leases");
}

#[test]
#[ignore = "needs many seeds"]
fn an_older_copy_that_votes_is_caught() {
    is_caught("older-copy");
}
