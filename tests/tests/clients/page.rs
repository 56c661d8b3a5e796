//! Reads the examples of `docs/connect.md`, so that tests run the code that users copy.

use std::path::PathBuf;

use miraft_tests::hosts::Hosts;

/// The addresses of the page's three machines, without their last number.
const NETWORK: &str = "10.0.0.";

/// Returns the first fenced block under the heading.
fn block(heading: &str) -> String {
    let path = test_kit::repository_path("docs/connect.md");
    let page = std::fs::read_to_string(path).unwrap();
    let (_, section) = page.split_once(&format!("\n### {heading}\n")).expect(heading);
    let (_language, code) = section.split("```").nth(1).unwrap().split_once('\n').unwrap();
    code.to_owned()
}

/// Writes the example under the heading to a file, with the addresses of `hosts`. Returns the file's path.
pub(super) fn example(heading: &str, hosts: &Hosts) -> PathBuf {
    // The page assumes `--standalone`, whereas the cluster listeners of `hosts` are at the first port.
    let mut code = block(heading)
        .split(":6380")
        .map(|part| part.replace(":6379", ":6380"))
        .collect::<Vec<_>>()
        .join(":6379");
    for host in 1..=3 {
        let address = format!("{NETWORK}{host}");
        assert!(code.contains(&address), "the example for {heading} lacks {address}");
        code = code.replace(&address, &hosts.address(host));
    }
    let path = hosts.dir().join(format!("{heading}.example"));
    std::fs::write(&path, code).unwrap();
    path
}

#[test]
fn the_rust_example_is_the_compiled_one() {
    let (_comment, code) = include_str!("example.rs").split_once("\n\n").unwrap();
    assert_eq!(block("Rust"), code);
}
