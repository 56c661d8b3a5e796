//! Tests the programs as cargo builds them.

use std::{
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Command, Stdio},
};

use local_cluster::{Config, Mode};
use miraft_tests::{
    binary,
    cluster::{TestCluster, one_server, separate},
    resp::{Connection, play},
};

const MIRAFT: &str = env!("CARGO_BIN_EXE_miraft");

#[tokio::test]
async fn the_three_role_programs_form_a_cluster() {
    let mode = Mode::Processes { binaries: Path::new(env!("CARGO_BIN_EXE_miraft-meta")).with_file_name("") };
    let cluster = TestCluster::start_with(|config| Config { mode, ..separate(one_server(config)) }).await;
    play(&mut cluster.connect().await, "SET key value => OK\nGET key => value").await;
}

#[tokio::test]
async fn the_quick_build_gives_a_first_try_and_warns_against_measuring() {
    let dir = tempfile::tempdir().unwrap();
    let (output, writer) = std::io::pipe().unwrap();
    let _dev = tokio::process::Command::new(MIRAFT)
        .args(["dev", "--servers", "1", "--port", "0", "--plain-port", "0"])
        .current_dir(&dir)
        .stdout(writer.try_clone().unwrap())
        .stderr(writer)
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(output).lines().map(Result::unwrap).inspect(|line| eprintln!("{line}"));
    assert_eq!(lines.next().unwrap().contains("not for measuring"), cfg!(debug_assertions));
    let ready = lines.find(|line| line.starts_with("ready: ")).unwrap();
    let port = ready.split_once(" (plain)").unwrap().0.rsplit(' ').next().unwrap();
    let mut client = Connection::open(&format!("127.0.0.1:{port}")).await.unwrap();
    play(&mut client, "SET key value => OK\nGET key => value").await;
}

#[test]
fn the_programs_themselves_ask_for_large_pages() {
    for name in ["miraft", "miraft-storage"] {
        let mut program = Command::new(binary(name));
        program.arg("--version").env("MALLOC_CONF", "confirm_conf:true").stdout(Stdio::null());
        let said = String::from_utf8(program.output().unwrap().stderr).unwrap();
        assert!(said.contains("variable malloc_conf): \"thp:always,metadata_thp:auto\""), "{name}: {said}");
    }
}
