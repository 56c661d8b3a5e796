//! Parses and runs the case scripts in `tests/cases/*.txt`, which list commands and their expected replies.
//!
//! ```text
//! == scenario name          starts a scenario on an empty store; see [`Oracle`] for the marks after the name
//! > SET key "a value"       a command, quoted as in redis-cli
//! +OK                       its reply, as `text::show` writes it
//! @advance 500              lets 500 ms pass
//! @db 3                     selects a database
//! ```

use super::server::Client;
use super::text::show;

pub struct Scenario {
    pub name: String,
    pub oracle: Oracle,
    pub steps: Vec<Step>,
}

/// The real Redis that must give the scenario's replies too.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Oracle {
    /// Any Redis from 7.0 on: 8.8 if there is one, or else the installed redis-server.
    Any,
    /// The Redis 8.8 that `MIRAFT_RECENT_REDIS` names. The scenario's name ends with `[recent]`.
    Recent,
    /// The Valkey 9.1 that `MIRAFT_VALKEY` names. The scenario's name ends with `[valkey]`.
    Valkey,
    /// No server, because the replies depend on the clock or on a module, or deliberately differ. The scenario's
    /// name ends with `[here]`.
    None,
}

pub enum Step {
    Command { line: String, argv: Vec<Vec<u8>>, expected: String },
    Advance(u64),
    Database(u8),
}

/// Returns the scenarios in `tests/cases` of the crate under test, or else those of the commands crate.
pub fn all() -> Vec<Scenario> {
    let package = std::env::current_dir().expect("a test runs in the folder of its crate");
    let of_commands = package.ancestors().map(|root| root.join("crates/commands/tests/cases"));
    let mut folders = std::iter::once(package.join("tests/cases")).chain(of_commands);
    let folder = folders.find(|folder| folder.exists()).expect("the scripts are in this repository");
    let mut files: Vec<_> = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files.iter().flat_map(|file| parse(&std::fs::read_to_string(file).unwrap())).collect()
}

/// Returns the scenarios that are compared with `oracle`.
pub fn of(oracle: Oracle) -> Vec<Scenario> {
    all().into_iter().filter(|scenario| scenario.oracle == oracle).collect()
}

/// Runs a scenario on `server` and describes each reply that differs from the expected one.
pub fn failures_of(server: &mut Client, scenario: &Scenario) -> Vec<String> {
    server.run(&[b"SELECT", b"0"]);
    server.run(&[b"FLUSHALL"]);
    let mut failures = Vec::new();
    for step in &scenario.steps {
        match step {
            Step::Advance(_) => panic!("{}: a server has its own clock", scenario.name),
            Step::Database(db) => drop(server.run(&[b"SELECT", db.to_string().as_bytes()])),
            Step::Command { line, argv, expected } => {
                let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
                let got = show(&server.run(&argv));
                if got != *expected {
                    failures.push(format!(
                        "{}\n> {line}\n  expected {expected}\n  got      {got}",
                        scenario.name
                    ));
                }
            }
        }
    }
    failures
}

fn parse(text: &str) -> Vec<Scenario> {
    let mut scenarios: Vec<Scenario> = Vec::new();
    let mut lines = text.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#'));
    while let Some(line) = lines.next() {
        if let Some(name) = line.strip_prefix("== ") {
            let oracle = match name.rsplit(' ').next() {
                Some("[here]") => Oracle::None,
                Some("[recent]") => Oracle::Recent,
                Some("[valkey]") => Oracle::Valkey,
                _ => Oracle::Any,
            };
            scenarios.push(Scenario { name: name.to_owned(), oracle, steps: Vec::new() });
            continue;
        }
        let step = match line.split_once(' ') {
            Some((">", command)) => Step::Command {
                line: command.to_owned(),
                argv: resp::inline::words(command.as_bytes()).expect("balanced quotes"),
                expected: lines.next().expect("a reply follows each command").to_owned(),
            },
            Some(("@advance", ms)) => Step::Advance(ms.parse().unwrap()),
            Some(("@db", number)) => Step::Database(number.parse().unwrap()),
            _ => panic!("no step: {line}"),
        };
        scenarios.last_mut().expect("a scenario starts with ==").steps.push(step);
    }
    scenarios
}
