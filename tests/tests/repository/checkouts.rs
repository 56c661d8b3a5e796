//! Checks that a checkout reuses what another one has built from the same sources, and nothing else (ADR 6).

use std::{fs, path::Path, time::SystemTime};

use crate::{
    architecture::{all_sources, expect_none},
    preflight::in_shell,
};

/// Creates a checkout whose program prints `word`.
fn check_out(dir: &Path, word: &str) {
    fs::create_dir_all(dir.join("sample/src")).unwrap();
    for (name, text) in [
        ("Cargo.toml", "[workspace]\nmembers = [\n    \"sample\",\n]\n"),
        ("sample/Cargo.toml", "package = { name = 'sample', edition = '2024' }"),
        ("sample/src/main.rs", &format!("fn main() {{ print!({word:?}) }}")),
    ] {
        fs::write(dir.join(name), text).unwrap();
    }
}

/// Runs the program of a checkout. Returns its word, and true if it had to be compiled.
fn run(dir: &Path) -> (String, bool) {
    let output = in_shell(&format!(
        "cd {dir:?}; target=$(realpath -m ../target); mkdir -p $target; adopt_target
        CARGO_TARGET_DIR=$target CARGO_BUILD_BUILD_DIR=$target tracked_cargo run --offline"
    ));
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{said}");
    (String::from_utf8(output.stdout).unwrap(), said.contains("Compiling"))
}

#[test]
fn a_fresh_clone_compiles_only_what_differs() {
    let dir = tempfile::tempdir().unwrap();
    let [first, clone, older] = ["first", "clone", "older"].map(|name| dir.path().join(name));
    check_out(&first, "one");
    let modified = || fs::metadata(first.join("sample/src/main.rs")).unwrap().modified().unwrap();
    let before = modified();
    assert_eq!(run(&first), ("one".to_owned(), true));
    assert_eq!(modified(), before, "a new target directory outdates no build in another");
    fs::remove_dir_all(&first).unwrap();
    check_out(&clone, "one");
    assert_eq!(run(&clone), ("one".to_owned(), false));

    check_out(&older, "two");
    fs::File::open(older.join("sample/src/main.rs")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    assert_eq!(run(&older), ("two".to_owned(), true));
    assert_eq!(run(&clone), ("one".to_owned(), true));
    check_out(&clone, "three");
    assert_eq!(run(&clone), ("three".to_owned(), true));
}

/// Cargo remembers such paths as they were in the checkout that compiled the crate.
#[test]
fn no_program_has_a_path_of_its_checkout() {
    let mut offenders = Vec::new();
    for (path, text) in all_sources().into_iter().filter(|(path, _)| !path.ends_with(file!())) {
        let is_fixed = |line: &&str| {
            line.contains("env!(\"CARGO_MANIFEST_DIR")
                || line.contains("include_") && line.contains("!(\"../../")
        };
        offenders.extend(text.lines().filter(is_fixed).map(|line| format!("{path}: {line}")));
    }
    expect_none("paths that are fixed at compile time; use test_kit::repository_path", offenders);
}
