//! Runs the case scripts in `tests/cases` on the in-memory store and checks that they cover every table row.

use std::collections::BTreeSet;

use command_kit::script::{self, Scenario, Step};
use command_kit::shard::Shard;
use command_kit::text::show;
use commands::keyspec::key_flag;
use commands::{Id, Kind, Spec, resolve, table};

#[test]
fn every_reply_is_the_expected_one() {
    let failures: Vec<String> = script::all().iter().flat_map(failures_of).collect();
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

fn failures_of(scenario: &Scenario) -> Vec<String> {
    let mut shard = Shard::default();
    let mut failures = Vec::new();
    for step in &scenario.steps {
        match step {
            Step::Advance(ms) => shard.cx.now_ms += ms,
            Step::Database(db) => shard.cx.db = *db,
            Step::Command { line, argv, expected } => {
                let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
                let got = show(&shard.run(&argv));
                if got != *expected {
                    failures.push(format!(
                        "{}\n> {line}\n  expected {expected}\n  got      {got}",
                        scenario.name
                    ));
                }
                shard.check_invariants();
            }
        }
    }
    failures
}

#[test]
fn every_row_is_executed_by_a_script() {
    // The first two are tested in tests/families/database.rs. COMMAND COUNT changes with each new command, so it
    // is tested against the table in this file.
    let mut executed = BTreeSet::from([Id::CountKeysInSlot, Id::GetKeysInSlot, Id::CommandCount]);
    // No client can send these. The end-to-end tests of live imports execute them.
    executed.extend([Id::Rewrite, Id::RewriteIndexes, Id::Xadopt]);
    // Those of search execute these.
    executed.extend([Id::SearchPart, Id::SearchPurge, Id::DropIndexes]);
    for step in script::all().iter().flat_map(|scenario| &scenario.steps) {
        if let Step::Command { argv, expected, .. } = step
            && !expected.contains("wrong number of arguments")
        {
            let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
            executed.extend(resolve(&argv).map(|spec| spec.id));
        }
    }
    let forgotten: Vec<_> = table::all()
        .filter(|spec| is_executed_here(spec) && !executed.contains(&spec.id))
        .map(|spec| spec.full_name)
        .collect();
    assert!(forgotten.is_empty(), "no script executes {forgotten:?}");
}

fn is_executed_here(spec: &Spec) -> bool {
    match spec.kind {
        Kind::Container | Kind::Group { .. } => false,
        Kind::Local => {
            let has_reply_here =
                ["command|", "memory|", "debug"].iter().any(|name| spec.full_name.starts_with(name));
            has_reply_here && spec.name() != "help"
        }
        _ => true,
    }
}

#[test]
fn names_and_ids_are_unique_and_rows_are_consistent() {
    let (mut names, mut ids) = (BTreeSet::new(), BTreeSet::new());
    for spec in table::all() {
        assert!(names.insert(spec.full_name) && ids.insert(spec.id), "{} twice", spec.full_name);
        assert!(!spec.doc.summary.is_empty(), "{} without a summary", spec.full_name);
        assert!(
            spec.full_name.bytes().all(|b| b.is_ascii_lowercase() || matches!(b, b'|' | b'-' | b'_' | b'.'))
        );
        assert!(spec.split.is_none() || !spec.keys.is_empty());
        let is_variable = spec.keys.iter().any(|keys| keys.flags & key_flag::VARIABLE_FLAGS != 0);
        assert_eq!(is_variable, spec.variable_key_flags.is_some(), "{}", spec.full_name);
        let elsewhere = matches!(spec.kind, Kind::Local | Kind::Group { .. });
        // Redis flags PFCOUNT as read-only although it writes its cached estimate.
        let writes = spec.flags.has(commands::flags::flag::WRITE) || spec.id == Id::Pfcount;
        assert!(elsewhere || spec.is_write() == writes, "{}", spec.full_name);
    }
}

#[test]
fn command_and_help_describe_every_row() {
    let mut shard = Shard::default();
    let count = show(&shard.run(&[b"COMMAND", b"COUNT"]));
    assert_eq!(count, format!(":{}", table::commands().count()));
    assert!(table::commands().count() >= 274, "a command was removed from the table");
    for argv in [&[&b"COMMAND"[..]][..], &[b"COMMAND", b"INFO"], &[b"COMMAND", b"DOCS"]] {
        let rows_returned = match shard.run(argv) {
            resp::Reply::Array(rows) => rows.len(),
            resp::Reply::Map(rows) => rows.len(),
            other => panic!("{other:?}"),
        };
        assert_eq!(format!(":{rows_returned}"), count);
    }
    for container in table::commands().filter(|spec| !spec.subcommands.is_empty()) {
        let help = show(&shard.run(&[container.full_name.as_bytes(), b"HELP"]));
        assert!(
            container.subcommands.iter().all(|sub| help.contains(&sub.name().to_ascii_uppercase())),
            "{help}"
        );
    }
}
