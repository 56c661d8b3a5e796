//! Runs the script test cases against the in-memory store and against a real redis-server.

use command_kit::script::{self, Oracle, Scenario, Step};
use command_kit::server::Server;
use command_kit::text::show;
use resp::Reply;

use crate::memory::MemoryServer;

#[test]
fn every_reply_is_the_expected_one() {
    let failures: Vec<String> = script::all()
        .iter()
        .flat_map(|scenario| {
            let mut local = MemoryServer::default();
            failures_of(scenario, |argv| local.run(argv))
        })
        .collect();
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

#[test]
#[ignore = "full: needs a real Redis"]
fn real_servers_answer_the_same() {
    let servers = [Oracle::Any, Oracle::Recent, Oracle::Valkey].into_iter().filter_map(Server::start_for);
    servers.for_each(|(server, scenarios)| compare(server, &scenarios));
}

fn compare(mut server: Server, scenarios: &[Scenario]) {
    let failures: Vec<String> = scenarios
        .iter()
        .flat_map(|scenario| {
            for reset in [&[&b"FLUSHALL"[..]][..], &[b"SCRIPT", b"FLUSH"], &[b"FUNCTION", b"FLUSH"]] {
                server.run(reset);
            }
            failures_of(scenario, |argv| server.run(argv))
        })
        .collect();
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

fn failures_of(scenario: &Scenario, mut run: impl FnMut(&[&[u8]]) -> Reply) -> Vec<String> {
    let mut failures = Vec::new();
    for step in &scenario.steps {
        let Step::Command { line, argv, expected } = step else { panic!("commands only") };
        let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
        let got = show(&run(&argv));
        if got != *expected {
            failures.push(format!("{}\n> {line}\n  expected {expected}\n  got      {got}", scenario.name));
        }
    }
    failures
}
