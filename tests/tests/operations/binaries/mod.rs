//! Tests the command lines of the three servers, and the error messages of the servers and `miraft` for user
//! mistakes.

mod inspection;

use std::{
    io::{BufRead as _, BufReader},
    net::TcpListener,
    path::Path,
    process::{Child, Command, Output, Stdio},
};

use miraft_tests::binary;
use tokio::net::TcpSocket;

/// Each server binary, with a misspelled option and the correct spelling.
const SERVERS: [(&str, &str, &str); 3] = [
    ("miraft-meta", "expected_node", "expected_nodes"),
    ("miraft-storage", "durabilty", "durability"),
    ("miraft-proxy", "plain_lisen", "plain_listen"),
];

fn run(server: &str, arguments: &[&str]) -> Output {
    Command::new(binary(server)).args(arguments).env_clear().output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

#[test]
fn a_dumped_configuration_is_valid() {
    let dir = tempfile::tempdir().unwrap();
    for (server, ..) in SERVERS {
        let path = dir.path().join(server);
        std::fs::write(&path, run(server, &["--dump-config"]).stdout).unwrap();
        let checked = run(server, &["--check-config", "--config", path.to_str().unwrap()]);
        assert!(checked.status.success(), "{}", text(&checked.stderr));
    }
}

// covers: O2
#[test]
fn unknown_keys_are_refused_with_a_suggestion() {
    let dir = tempfile::tempdir().unwrap();
    for (server, wrong, right) in SERVERS {
        let path = dir.path().join(server).with_extension("toml");
        std::fs::write(&path, format!("# one line\n{wrong} = 'x'\nlog_level = 7\n")).unwrap();
        let output = run(server, &["--config", path.to_str().unwrap()]);
        let complaint = text(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{complaint}");
        let path = path.display();
        assert!(
            complaint.contains(&format!("{path}:2: unknown key `{wrong}`: did you mean `{right}`?")),
            "{complaint}"
        );
        assert!(complaint.contains(&format!("{path}:3: `log_level`: ")), "{complaint}");
    }
}

#[test]
fn help_shows_options_with_their_defaults() {
    for (server, _, option) in SERVERS {
        let help = text(&run(server, &["--help"]).stdout);
        assert!(help.contains(&format!("--{}", option.replace('_', "-"))), "{help}");
        assert!(help.contains("[default: info,openraft=warn]"), "{help}");
        let in_order = [
            "Common options:",
            "--listen <HOST:PORT>",
            "TLS options:",
            "--tls-cert-file <FILE>",
            "Advanced options:",
        ];
        assert!(in_order.map(|words| help.find(words).expect(words)).is_sorted(), "{help}");
        assert_eq!(help.contains("--data-dir <DIR>"), server != "miraft-proxy", "{help}");
    }
}

#[test]
fn wrong_addresses_are_refused_with_what_to_write() {
    for (server, flag, address, cause) in [
        ("miraft-storage", "--listen", "7400", "has no host; write host:port, such as 127.0.0.1:7400"),
        ("miraft-storage", "--advertise", "node-1", "has no port; write host:port"),
        ("miraft-storage", "--meta", "localhost", "has no port; write host:port"),
        ("miraft-proxy", "--plain-listen", "localhost:70000", "has a port that is not a number up to 65535"),
        ("miraft-proxy", "--http-listen", ":8080", "has no host; write host:port, such as 127.0.0.1:8080"),
        (
            "miraft-proxy",
            "--meta",
            "redis://10.0.0.1:7300",
            "is a URL; write host:port, such as 127.0.0.1:7300",
        ),
    ] {
        let output = run(server, &[flag, address]);
        let complaint = text(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{complaint}");
        assert!(complaint.contains(&format!("flag {flag}: ")), "{complaint}");
        assert!(complaint.contains(&format!("`{address}` {cause}")), "{complaint}");
    }
}

/// A running server process, which is killed on drop.
struct Running {
    process: Child,
    /// The first log line that contains the awaited text.
    line: String,
}

impl Running {
    /// Starts a server and waits until it logs a line that contains `part`.
    fn until(part: &str, server: &str, dir: &Path, arguments: &[&str]) -> Self {
        let mut command = Command::new(binary(server));
        command.args(["--listen", "127.0.0.1:0"]).args(arguments).current_dir(dir).env_clear();
        let mut process = command.stderr(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(process.stderr.take().unwrap()).lines().map(Result::unwrap);
        let line = lines.into_iter().find(|line| line.contains(part));
        let line = line.unwrap_or_else(|| panic!("{server} ended before it said {part:?}"));
        Self { process, line }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

#[test]
fn a_process_that_cannot_reach_meta_names_cause_and_address() {
    let dir = tempfile::tempdir().unwrap();
    // Bind a port without listening, so that connections to it are refused.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let closed = socket.local_addr().unwrap().to_string();
    // A DNS label cannot be this long, so resolution fails without asking a name server.
    let unknown = format!("{}:7300", "x".repeat(64));
    for (server, address, cause) in [
        ("miraft-storage", closed, "connection refused"),
        ("miraft-proxy", unknown, "cannot resolve the name"),
    ] {
        let running = Running::until("waiting for meta", server, dir.path(), &["--meta", &address]);
        let complaint = format!("({address}: {cause}): start the meta nodes, or correct the option `meta`");
        assert!(running.line.contains(&complaint), "{}", running.line);
        assert!(running.line.contains(&format!("tried=\"{address}\"")), "{}", running.line);
    }
}

#[test]
fn a_port_that_is_taken_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let data = ["--data-dir", dir.path().to_str().unwrap()];
    for (server, data) in [("miraft-meta", &data[..]), ("miraft-storage", &data), ("miraft-proxy", &[])] {
        let output = run(server, &[data, &["--listen", &address]].concat());
        let complaint = text(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{complaint}");
        assert!(complaint.contains(&address) && complaint.contains("in use"), "{complaint}");
    }
}

#[test]
fn a_data_directory_is_for_one_process() {
    for server in ["miraft-meta", "miraft-storage"] {
        let dir = tempfile::tempdir().unwrap();
        let data = ["--data-dir", dir.path().to_str().unwrap()];
        let _first = Running::until("serves", server, dir.path(), &data);
        let output = run(server, &[&data[..], &["--listen", "127.0.0.1:0"]].concat());
        let complaint = text(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{complaint}");
        assert!(complaint.contains(data[1]) && complaint.contains("in use"), "{complaint}");
    }
}

#[test]
fn the_command_line_says_what_it_needs() {
    let dir = tempfile::tempdir().unwrap();
    let miraft = |arguments: &[&str]| {
        let output = Command::new(binary("miraft")).args(arguments).current_dir(dir.path()).output().unwrap();
        (output.status.code(), text(&output.stderr))
    };
    let (status, complaint) = miraft(&["status", "--dir", "nowhere"]);
    assert_eq!(status, Some(1), "{complaint}");
    assert!(
        ["no cluster runs in nowhere", "--meta", "`miraft dev`"].iter().all(|part| complaint.contains(part)),
        "{complaint}"
    );
    let (status, complaint) = miraft(&["status", "--meta", "localhost"]);
    assert_eq!(status, Some(2), "{complaint}");
    assert!(complaint.contains("`localhost` has no port; write host:port"), "{complaint}");
}
