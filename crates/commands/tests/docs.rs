//! Checks that docs/commands.md matches the command table.

#[test]
fn the_command_reference_is_up_to_date() {
    let path = test_kit::repository_path("docs/commands.md");
    let rendered = commands::introspect::markdown();
    if std::env::var_os("REGENERATE").is_some() {
        std::fs::write(&path, &rendered).expect("docs/commands.md can be written");
    }
    let stored = std::fs::read_to_string(path).unwrap_or_default();
    assert!(stored == rendered, "docs/commands.md is stale: run this test with REGENERATE=1");
}
