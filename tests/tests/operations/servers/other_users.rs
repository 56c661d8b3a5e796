//! Tests that servers on loopback without a configured secret obey no other user of the machine.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    path::Path,
    process::Command,
};

use miraft_tests::{binary, hosts::Hosts, resp::play};

use super::support::{until_doctor_says, until_logged};

const OWNER: u32 = 65534;
const STRANGER: u32 = 65533;
const REFUSAL: &str = "obeys only root and the user that runs it";
const CLOSED: &str = "no node is open to strangers";

/// Returns a command that runs `miraft` as `user`. It may read every file, because the program may lie in root's home.
fn miraft_as(user: u32) -> Command {
    let mut command = Command::new("setpriv");
    command.args([format!("--reuid={user}"), format!("--regid={user}")]);
    command.args(["--clear-groups", "--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]);
    command.arg(binary("miraft"));
    command
}

fn run_as(user: u32, words: &str) -> Result<(), String> {
    let output = miraft_as(user).args(words.split(' ')).output().map_err(|error| error.to_string())?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

fn can_change_user() -> bool {
    run_as(STRANGER, "--version").inspect_err(|_| test_kit::skip("no right to run as another user")).is_ok()
}

fn expect_refusals(hosts: &Hosts, host: u8) {
    for port in [7300, 7400] {
        let words = format!("cluster reset-password --password taken --meta {}:{port}", hosts.address(host));
        let said = run_as(STRANGER, &words).unwrap_err();
        assert!(said.contains(REFUSAL), "{said}");
    }
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o777
}

async fn start_alone(hosts: &mut Hosts) {
    let mut server = miraft_as(OWNER);
    server.args(["server", "--advertise", &hosts.address(1), "--data-dir"]).arg(hosts.data_dir(1));
    server.envs(hosts.server(1).get_envs().filter_map(|(name, value)| Some((name, value?))));
    fs::write(hosts.log(1), "").unwrap();
    hosts.spawn(1, server);
    until_logged(hosts, 1, "ready: redis-cli").await;
}

// covers: O6
#[tokio::test]
async fn a_lone_server_obeys_its_user_and_root_and_whoever_gets_its_secret() {
    if !can_change_user() {
        return;
    }
    let mut hosts = Hosts::new(1);
    chown(hosts.dir(), Some(OWNER), None).unwrap();
    start_alone(&mut hosts).await;
    play(&mut hosts.client(1).await, "CONFIG SET requirepass later => OK").await;
    expect_refusals(&hosts, 1);
    let status = format!("status --meta {}", hosts.meta(1));
    run_as(OWNER, &status).unwrap();
    until_doctor_says(&hosts, 1, &[CLOSED]).await;

    let dir = hosts.data_dir(1);
    let own = dir.join("own.secret");
    let copy = hosts.dir().join("copy.secret");
    assert_eq!([mode(&dir), mode(&own)], [0o700, 0o600]);
    fs::copy(&own, &copy).unwrap();
    let with_copy = format!("{status} --cluster-secret-file {}", copy.display());
    hosts.stop(1).await;
    let of_nodes = ["meta", "storage"].map(|node| dir.join(node));
    for dir in &of_nodes {
        fs::set_permissions(dir, Permissions::from_mode(0o755)).unwrap();
    }
    start_alone(&mut hosts).await;
    run_as(STRANGER, &with_copy).unwrap();
    assert_eq!(of_nodes.map(|dir| mode(&dir)), [0o750; 2]);

    // A secret that everybody could read is replaced.
    hosts.stop(1).await;
    fs::set_permissions(&own, Permissions::from_mode(0o644)).unwrap();
    start_alone(&mut hosts).await;
    assert!(run_as(STRANGER, &with_copy).unwrap_err().contains("different cluster_secret"));
    assert_eq!(mode(&own), 0o600);
}

// covers: O6
#[tokio::test]
async fn servers_on_loopback_refuse_another_user() {
    if !can_change_user() {
        return;
    }
    let mut hosts = Hosts::new(3);
    hosts.form().await;
    (1..=3).for_each(|host| expect_refusals(&hosts, host));
    until_doctor_says(&hosts, 1, &[CLOSED]).await;
}
