//! Tests of configuration layers, error messages and dumps.

use std::path::{Path, PathBuf};

use daemon::config::{self, Action, ConfigError, LoadError, Loaded, Sources};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Durability {
    Fsync,
    Os,
}

daemon::options! {
    /// Options of a test program.
    struct Kettle("miraft-kettle", "kettle", check = check) {
        /// The directory for
        /// the water.
        data_dir: PathBuf = PathBuf::from("water"),
        /// The timeout in milliseconds.
        deadline_ms: u64 = 5_000,
        /// Whistle when done.
        whistle: bool = false,
        /// The addresses of the peers.
        peers: Vec<String> = Vec::new(),
        /// The address of the HTTP listener.
        http_listen: Option<String> = None,
        /// The durability mode: `fsync` or `os`.
        durability: Durability = Durability::Fsync,
    }
}

fn check(options: &Kettle) -> Vec<(&'static str, String)> {
    match options.deadline_ms {
        0 => vec![("deadline_ms", "must be above 0".to_owned())],
        _ => Vec::new(),
    }
}

fn load(arguments: &[&str], variables: &[(&str, &str)]) -> Result<Loaded<Kettle>, LoadError> {
    config::load(&Sources {
        arguments: std::iter::once("miraft-kettle")
            .chain(arguments.iter().copied())
            .map(Into::into)
            .collect(),
        variables: variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect(),
    })
}

fn with_file(text: &str, test: impl FnOnce(&str)) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("kettle.toml");
    std::fs::write(&path, text).unwrap();
    test(path.to_str().unwrap());
}

fn problems(result: Result<Loaded<Kettle>, LoadError>) -> ConfigError {
    match result {
        Err(LoadError::Config(error)) => error,
        other => panic!("expected problems, got {other:?}"),
    }
}

#[test]
fn nothing_given_is_the_default() {
    let loaded = load(&[], &[]).unwrap();
    assert_eq!(loaded.options, Kettle::default());
    assert_eq!(loaded.action, Action::Run);
    assert_eq!(loaded.logging.log_level, "info,openraft=warn");
}

#[test]
fn flags_override_environment_overrides_file() {
    with_file("deadline_ms = 1\nwhistle = true\ndata_dir = 'file'\nlog_level = 'warn'\n", |path| {
        let variables = [("MIRAFT_KETTLE_DEADLINE_MS", "2"), ("MIRAFT_KETTLE_DATA_DIR", "variable")];
        let loaded = load(&["--config", path, "--deadline-ms", "3"], &variables).unwrap();
        assert_eq!(loaded.options.deadline_ms, 3);
        assert_eq!(loaded.options.data_dir, Path::new("variable"));
        assert!(loaded.options.whistle);
        assert_eq!(loaded.logging.log_level, "warn");
    });
}

#[test]
fn an_empty_value_unsets_an_option_from_the_file() {
    with_file("http_listen = 'x:1'\n", |path| {
        let loaded = load(&["--config", path], &[("MIRAFT_KETTLE_HTTP_LISTEN", "")]).unwrap();
        assert_eq!(loaded.options.http_listen, None);
        assert!(load(&["--config", path, "--http-listen="], &[]).unwrap().options.http_listen.is_none());
    });
}

#[test]
fn every_kind_of_value_can_be_given_as_text() {
    let flags = ["--peers", "a,b", "--peers=c", "--whistle", "--http-listen", "x:1", "--durability", "os"];
    let options = load(&flags, &[]).unwrap().options;
    assert_eq!(options.peers, ["a", "b", "c"]);
    assert!(options.whistle);
    assert_eq!(options.http_listen.as_deref(), Some("x:1"));
    assert_eq!(options.durability, Durability::Os);
}

#[test]
fn an_unknown_key_names_the_file_the_line_and_the_fix() {
    with_file("whistle = true\ndeadlin_ms = 7\n", |path| {
        let text = problems(load(&["--config", path], &[])).to_string();
        assert!(
            text.contains(&format!("{path}:2: unknown key `deadlin_ms`: did you mean `deadline_ms`?")),
            "{text}"
        );
    });
}

#[test]
fn names_of_other_servers_lead_to_the_options_that_are_meant() {
    with_file("dir = '/data'\n", |path| {
        let text = problems(load(&["--config", path], &[("MIRAFT_KETTLE_DIR", "/data")])).to_string();
        let help = "The directory for the water.";
        assert!(text.contains(&format!(":1: unknown key `dir`: here it is `data_dir`: {help}")), "{text}");
        assert!(text.contains(&format!("here it is `MIRAFT_KETTLE_DATA_DIR`: {help}")), "{text}");
    });
    let Err(LoadError::CommandLine(refused)) = load(&["--dir", "/data"], &[]) else { panic!("accepted") };
    let text = refused.to_string();
    assert!(text.contains("--data-dir") && text.contains("The directory for the water."), "{text}");
    let Err(LoadError::CommandLine(help)) = load(&["--help"], &[]) else { panic!("--help ends the program") };
    assert!(!help.to_string().contains("--dir"), "it is no option");
    // A hint appears only if the program has the corresponding option.
    let Err(LoadError::CommandLine(refused)) = load(&["--port", "1"], &[]) else { panic!("accepted") };
    assert!(!refused.to_string().contains("--listen"), "{refused}");
}

#[test]
fn all_problems_are_reported_together() {
    with_file("deadline_ms = 'soon'\nzzz = 1\ndurability = 'maybe'\nlog_level = 'inof'\n", |path| {
        let variables =
            [("MIRAFT_KETTLE_WHISTLE", "perhaps"), ("MIRAFT_KETTLE_PEER", "a"), ("MIRAFT_POT_X", "1")];
        let error = problems(load(&["--config", path], &variables));
        let text = error.to_string();
        for part in [
            ":1: `deadline_ms`: invalid type: string \"soon\"",
            ":2: unknown key `zzz`: remove it",
            ":3: `durability`: unknown variant `maybe`, expected `fsync` or `os`",
            ":4: `log_level`: `inof` is not a log filter",
            "environment variable MIRAFT_KETTLE_WHISTLE: `whistle`",
            "unknown key `MIRAFT_KETTLE_PEER`: did you mean `MIRAFT_KETTLE_PEERS`?",
        ] {
            assert!(text.contains(part), "missing {part:?} in:\n{text}");
        }
        assert_eq!(error.problems.len(), 6, "{text}");
    });
}

#[test]
fn values_that_do_not_fit_name_their_source() {
    let text = problems(load(&["--deadline-ms", "0"], &[])).to_string();
    assert!(text.contains("flag --deadline-ms: `deadline_ms`: must be above 0"), "{text}");
}

#[test]
fn broken_and_missing_files_are_reported() {
    with_file("deadline_ms = \n", |path| {
        assert!(problems(load(&["--config", path], &[])).to_string().contains("not valid TOML"));
    });
    assert!(problems(load(&["--config", "/nonexistent/x.toml"], &[])).to_string().contains("cannot be read"));
}

#[test]
fn a_dump_reads_back_as_itself() {
    let flags = ["--peers", "a,b", "--data-dir", "odd \"name\\", "--deadline-ms", "9", "--dump-config"];
    let loaded = load(&flags, &[]).unwrap();
    assert_eq!(loaded.action, Action::Dump);
    with_file(&config::dump(&loaded.options, &loaded.logging), |path| {
        let again = load(&["--config", path, "--check-config"], &[]).unwrap();
        assert_eq!(again.action, Action::Check);
        assert_eq!(again.options, loaded.options);
    });
}

#[test]
fn help_and_reference_show_every_option_with_its_default() {
    let Err(LoadError::CommandLine(help)) = load(&["--help"], &[]) else { panic!("--help ends the program") };
    let help = help.to_string();
    let reference = config::reference::<Kettle>();
    for (flag, key) in
        [("--deadline-ms", "`deadline_ms`"), ("--data-dir", "`data_dir`"), ("--log-level", "`log_level`")]
    {
        assert!(help.contains(flag), "{help}");
        assert!(reference.contains(key), "{reference}");
    }
    assert!(help.contains("[default: 5000]"), "{help}");
    assert!(
        reference.contains("| `data_dir` | text | `water` | The directory for the water. |"),
        "{reference}"
    );
}

#[test]
fn a_file_may_have_a_table_for_each_role() {
    let text = "whistle = true\n\n[kettle]\ndeadline_ms = 7\npeers = ['a']\n\n[pot]\nlid = 1\n";
    with_file(text, |path| {
        let matches = config::command::<Kettle>().get_matches_from(["kettle", "--config", path]);
        let top: Loaded<Kettle> = config::load_matched(&matches, &[], &["kettle", "pot"]).unwrap();
        assert_eq!((top.options.whistle, top.options.deadline_ms), (true, 5_000));
        let given = Kettle { deadline_ms: 1, data_dir: "given".into(), ..Kettle::default() };
        let variables = [("MIRAFT_KETTLE_PEERS".to_owned(), "b".to_owned())];
        let role = config::load_table(&given, top.file.as_deref(), &variables).unwrap();
        assert_eq!(role, Kettle { deadline_ms: 7, peers: vec!["b".into()], ..given.clone() });
        assert_eq!(config::load_table(&given, None, &[]).unwrap(), given);

        let error = config::load_matched::<Kettle>(&matches, &[], &["kettle"]).unwrap_err().to_string();
        assert!(error.contains(":7: unknown key `pot`"), "{error}");
    });
    with_file("[kettle]\npeers = []\ndeadlin_ms = 7\n", |path| {
        let error =
            config::load_table(&Kettle::default(), Some(Path::new(path)), &[]).unwrap_err().to_string();
        assert!(error.contains(":3: unknown key `deadlin_ms`: did you mean `deadline_ms`?"), "{error}");
    });
}

/// Returns the error message for a configuration file with this content.
fn error_for(content: &[u8]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("kettle.toml");
    std::fs::write(&path, content).unwrap();
    problems(load(&["--config", path.to_str().unwrap()], &[])).to_string()
}

#[test]
fn a_file_may_be_saved_on_any_system() {
    let text = "\u{FEFF}# größer\r\nwhistle = true\rpeers = ['ä']\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for content in [text.as_bytes(), &utf16] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kettle.toml");
        std::fs::write(&path, content).unwrap();
        let options = load(&["--config", path.to_str().unwrap()], &[]).unwrap().options;
        assert_eq!(options, Kettle { whistle: true, peers: vec!["ä".into()], ..Kettle::default() });
    }
    let complaint = error_for(b"whistle = true\rx = 1\r");
    assert!(complaint.contains("kettle.toml:2: unknown key `x`"), "{complaint}");
    let complaint = error_for(b"whistle = true\r\ndata_dir = 'gr\xF6\xDFer'\r\n");
    assert!(complaint.contains("kettle.toml:2: the byte 0xF6 is not UTF-8"), "{complaint}");
}

#[test]
fn characters_of_web_pages_and_word_processors_are_named() {
    let cases = [
        ("```toml\nwhistle = true\n```\n", ":1: ``` belongs to Markdown"),
        ("whistle = true\n```\n", ":2: ``` belongs to Markdown"),
        ("``` toml\nwhistle = true\n", ":1: ``` belongs to Markdown"),
        ("whistle\u{A0}= true\n", ":1: a special space (U+00A0)"),
        ("whistle =\u{A0}true\n", ":1: a special space (U+00A0)"),
        ("\n\u{A0} whistle = true\n", ":2: a special space (U+00A0)"),
        ("whistle = \u{A0} true\n", ":1: a special space (U+00A0)"),
        ("# –\nwhis\u{200B}tle = true\n", ":2: an invisible character (U+200B)"),
        ("whistle = true\n\u{FEFF}deadline_ms = 1\n", ":2: an invisible character (U+FEFF)"),
        ("data_dir = “water”\n", ":1: the character “ (U+201C) has no meaning in TOML; type \" instead"),
        ("data_dir = ‘../water’\n", ":1: the character ‘ (U+2018) has no meaning in TOML; type ' instead"),
        ("data_dir = \"water”\n", ":1: the character ” (U+201D) has no meaning in TOML; type \" instead"),
        ("peers = ['a – b', “c”]\n", ":1: the character “ (U+201C)"),
        ("deadline_ms = –1\n", ":1: the character – (U+2013) has no meaning in TOML; type - instead"),
        ("deadline_ms = , # –\n", ": not valid TOML"),
    ];
    for (text, cause) in cases {
        let complaint = error_for(text.as_bytes());
        assert!(complaint.contains(&format!("kettle.toml{cause}")), "{text:?}: {complaint}");
    }
    with_file("data_dir = 'the “old”\u{A0}kettle – water' # ‘here’\n", |path| {
        let options = load(&["--config", path], &[]).unwrap().options;
        assert_eq!(options.data_dir, Path::new("the “old”\u{A0}kettle – water"));
    });
}

#[test]
fn devices_directories_and_huge_files_are_refused() {
    let complaint = error_for(&vec![b'\n'; (1 << 20) + 1]);
    assert!(complaint.contains("kettle.toml: cannot be read: larger than 1 MiB; check"), "{complaint}");
    for (path, cause) in [
        ("/", "a directory; give --config the path of a file"),
        ("/dev/zero", "a device, not a file; check"),
        ("/nonexistent/x.toml", "no such file; check"),
    ] {
        let complaint = problems(load(&["--config", path], &[])).to_string();
        assert!(complaint.contains(&format!("{path}: cannot be read: {cause}")), "{complaint}");
    }
    assert_eq!(load(&["--config", "/dev/null"], &[]).unwrap().options, Kettle::default());
}
