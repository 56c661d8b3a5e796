//! Checks the steps that build the program of a release (ADR 100), and the command that publishes its figures.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use crate::{architecture::root, preflight::in_shell};

/// Runs `build_release` in `dir` with commands that only print themselves, after `setup`. Returns all output.
fn steps(dir: &Path, setup: &str) -> String {
    let output = in_shell(&format!(
        r#"exec 2>&1; target={dir:?}; unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS
        prepare_cargo() {{ :; }}; compgen() {{ :; }}; has() {{ :; }}
        compile_product() {{ echo "compile $*"; }}; python3() {{ echo "train $*"; }}
        find_profdata() {{ echo profdata; }}; profdata() {{ touch "$4"; }}
        {setup}; build_release; cat "$programs/optimisation""#
    ));
    let said = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.success(), said.contains("profile-guided"), "{said}");
    said
}

#[test]
fn a_release_is_built_with_the_profile_of_a_training_that_has_succeeded() {
    let dir = tempfile::tempdir().unwrap();
    let failed = steps(dir.path(), "python3() { return 1; }");
    assert!(!failed.contains("-Cprofile-use"), "{failed}");
    let said = steps(dir.path(), ":");
    let at = ["-Cprofile-generate", "training.py", "-Cprofile-use"].map(|step| said.find(step).expect(step));
    assert!(at.is_sorted() && said.ends_with("\nprofile-guided, with thin LTO\n"), "{said}");
    let again = steps(dir.path(), ":");
    assert!(again.contains("-Cprofile-use") && !again.contains("training.py"), "{again}");
}

#[test]
fn a_release_without_the_tools_is_the_product_and_says_so() {
    for (setup, cause) in [
        ("find_profdata() { false; }", "llvm-profdata is missing"),
        ("compgen() { false; }", "no profiler runtime"),
        ("RUSTFLAGS=", "RUSTFLAGS"),
    ] {
        let said = steps(tempfile::tempdir().unwrap().path(), setup);
        assert!(
            said.contains("built without profile-guided optimisation") && !said.contains("-Cprofile"),
            "{said}"
        );
        let note = said.lines().last().unwrap();
        assert!(
            said.contains("/product\n") && note.starts_with("not profile-guided") && note.contains(cause)
        );
    }
}

#[test]
#[ignore = "it loads nine servers"]
fn the_training_of_a_release_meets_no_error() {
    let mut python = test_kit::tool("python3");
    python.arg("-B").arg(root().join("tests/bench/training.py")).args(["--seconds", "10", "--bin"]);
    let output = python.arg(miraft_tests::binary("miraft").parent().unwrap()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "full: needs Python"]
fn the_page_of_figures_gets_the_tables_of_its_commands_and_keeps_none_of_another_program() {
    let dir = tempfile::tempdir().unwrap();
    let (bench, page) = (dir.path().join("tests/bench"), dir.path().join("page.md"));
    fs::create_dir_all(&bench).unwrap();
    for name in ["page.py", "servers.py"] {
        fs::copy(root().join("tests/bench").join(name), bench.join(name)).unwrap();
    }
    let run = r#"printf 'noise\n| %s |\n|---|\n\n| 2 |\n|---|\nnoise\n| 3 |\n' "$2"; [ "$2" != failing ]"#;
    for (name, script) in [("run", run), ("miraft", "echo miraft 9")] {
        fs::write(dir.path().join(name), format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(dir.path().join(name), fs::Permissions::from_mode(0o755)).unwrap();
    }
    let measured = |text: &str, more: &[&str]| {
        fs::write(&page, text).unwrap();
        let mut python = test_kit::tool("python3");
        python.arg("-B").arg(bench.join("page.py")).args(["--redis", "none", "--bin"]).arg(dir.path());
        let has_succeeded = python.arg("--page").arg(&page).args(more).output().unwrap().status.success();
        (has_succeeded, fs::read_to_string(&page).unwrap())
    };
    let part = |name: &str, tables: &str| {
        format!("```\n./run bench {name}\n```\n\n{tables}\nText.\n\n| prose |\n\n")
    };
    let (old, soak) = ("| old |\n\n| older |\n\n| oldest |\n", part("soak", "| old |\n"));
    let before = format!("*Measured with another.*\n\n{}{soak}", part("cache", old));

    let (has_succeeded, after) = measured(&before, &[]);
    assert!(
        has_succeeded && after.starts_with("*Measured with miraft 9, not profile-guided, on "),
        "{after}"
    );
    let (new, empty) = (
        |name| part(name, &format!("| {name} |\n|---|\n\n| 2 |\n|---|\n| 3 |\n")),
        |name| part(name, "").replace("\n\n\n", "\n\n"),
    );
    assert!(after.ends_with(&(new("cache") + &empty("soak"))), "{after}");
    assert!(measured(&after, &["--only", "soak"]).1.ends_with(&(new("cache") + &new("soak"))));
    assert_eq!(measured(&before, &["--only", "soak"]), (false, before.clone()));
    assert_eq!(measured(&(before + &part("failing", old)), &[]), (false, after + &empty("failing")));
}
