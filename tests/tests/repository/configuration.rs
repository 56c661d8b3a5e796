//! Checks that docs/configuration.md matches the option declarations, and regenerates it with `REGENERATE=1`.

use std::fs;

use daemon::config::reference;

const HEAD: &str = "\
# Configuration

Generated from the code (`REGENERATE=1 ./run test quick --test repository configuration`).

Each option is a key of the TOML file given with `--config`, an environment variable, and a flag: `data_dir`,
`MIRAFT_STORAGE_DATA_DIR`, `--data-dir`. Flags override the environment, which overrides the file. Lists are written
with commas in variables and flags. Unknown keys are refused, and all mistakes are reported together.
A mistake ends the start with status 2.

Sizes and times take a unit: `4gb`, `256MiB`, `500ms`, `10s`, `5m`, `2h`, `7d`. As in Redis, `k` is 1000 and `kb` is 1024.
A bare number is in the unit of the option's name.

`--check-config` makes the same checks without starting or changing anything. It loads certificates, the secret and the
ACL file, and looks at directories and addresses, so run it on the server's machine and as its user. It also reports
what may pass by itself, such as a directory that is not mounted. `--dump-config` checks only the values, and prints what
is in force, except for passwords and secrets.
";

const SERVER_NOTES: &str = "\
The tables `[meta]`, `[storage]` and `[proxy]` of the server's file take the options of the three programs below, as do
their variables, such as `MIRAFT_PROXY_LISTEN`. Those options have no flags here. The server derives their addresses
and directories from its own options, and passes on those for TLS and the secret; `--dump-config` shows the result.

`join` has two meanings. For `miraft server` it is a list of hosts. For `miraft-meta`, and so in the table `[meta]`, it is
true or false.
";

// covers: O2
#[test]
fn the_reference_is_up_to_date() {
    let sections = [
        reference::<server::Options>(),
        SERVER_NOTES.to_owned(),
        reference::<meta::Options>(),
        reference::<storage_node::Options>(),
        reference::<proxy::Options>(),
    ];
    let generated = format!("{HEAD}\n{}", sections.join("\n"));
    let path = test_kit::repository_path("docs/configuration.md");
    if std::env::var_os("REGENERATE").is_some() {
        fs::write(&path, &generated).unwrap();
    }
    let written = fs::read_to_string(&path).unwrap_or_default();
    assert!(written == generated, "docs/configuration.md is stale; run this test with REGENERATE=1");
}
