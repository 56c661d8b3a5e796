//! Tests of the translation of redis-server's settings.

use std::{ffi::OsString, fs, os::unix::ffi::OsStringExt as _};

use super::*;

fn load(arguments: &[&str]) -> Result<RedisSettings, String> {
    let line = CommandLine::split(arguments.iter().map(Into::into), &crate::command());
    RedisSettings::load(&line).map_err(|error| error.to_string())
}

fn proxy(arguments: &[&str], is_alone: bool) -> proxy::Options {
    let plain_listen = Some("127.0.0.1:6380".to_owned());
    let settings = load(arguments).unwrap();
    settings
        .apply(&proxy::Options { plain_listen, ..Default::default() }, is_alone, settings.port_defaults)
        .unwrap()
}

#[test]
fn own_flags_stay_with_the_server() {
    let words = [
        "--join",
        "a,b",
        "--save",
        "900",
        "1",
        "--cluster-secret-file=s",
        "--port=7000",
        "--log-format",
        "json",
    ];
    let line = CommandLine::split(words.map(Into::into), &crate::command());
    assert_eq!(line.own, ["--join", "a,b", "--cluster-secret-file=s", "--log-format", "json"]);
    let directives: Vec<_> =
        line.directives.iter().map(|it| format!("{} {}", it.name, it.args.join(" "))).collect();
    assert_eq!(directives, ["save 900 1", "port 7000"]);
}

#[test]
fn port_and_bind_move_every_listener() {
    let moved = proxy(&["--bind", "-::1", "127.0.0.1", "10.0.0.5"], false);
    assert_eq!((&*moved.listen, moved.plain_listen.as_deref()), ("127.0.0.1:6379", Some("127.0.0.1:6380")));
    assert_eq!(moved.also_bind, ["10.0.0.5", "-::1"]);
    let alone = proxy(&["--port", "7000", "--bind", "127.0.0.1 10.0.0.5"], true);
    assert_eq!(
        (&*alone.listen, alone.plain_listen, &*alone.announce_host),
        ("127.0.0.1:7000", None, "10.0.0.5")
    );
    assert_eq!(proxy(&["--port", "6380"], false).plain_listen, None);
    assert_eq!(proxy(&["--bind", "*", "-::*"], true).listen, "0.0.0.0:6379");
    let tls = proxy(&["--port", "0", "--tls-port", "6379"], false);
    assert_eq!((tls.cluster_listener_tls, tls.plain_listener_tls), (PortTls::Yes, PortTls::Yes));
}

#[test]
fn units_are_taken() {
    let options = proxy(&["--maxmemory", "256MiB", "--timeout", "5m", "--proto-max-bulk-len", "2mb"], true);
    assert_eq!(options.config_set, ["maxmemory 268435456", "timeout 300", "proto-max-bulk-len 2mb"]);
}

#[test]
fn what_cannot_be_honoured_is_refused_by_name() {
    for (flags, expected) in [
        (&["--replicaof", "a", "1"][..], "flag --replicaof: `replicaof`: Miraft replicates by itself"),
        (&["--maxmemory", "4xb"], "argument must be a memory value"),
        (&["--maxmemory-policy", "lru"], "argument(s) must be one of the following: volatile-lru, "),
        (&["--databases", "0"], "argument must be between 1 and 64"),
        (&["--appendonly", "maybe"], "argument must be 'yes' or 'no'"),
        (&["--min-replicas-to-write", "2"], "each write waits for a majority"),
        (&["--port", "0"], "clients need a listener"),
        (&["--port", "7", "--tls-port", "7"], "`tls-port` has the same"),
        (&["--rename-command", "FLUSHAL", ""], "there is no command FLUSHAL"),
        (&["--rename-command", "KEYS", "get"], "that of another command"),
        (&["--loadmodule", "/m/redistimeseries.so"], "only JSON, Bloom"),
    ] {
        let error = load(flags).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn mistakes_in_files_are_named_with_file_and_line() {
    let dir = tempfile::tempdir().unwrap();
    let [main, other] = ["redis.conf", "other.conf"].map(|name| dir.path().join(name).display().to_string());
    fs::write(
        &main,
        format!(
            "# A comment.\r\n\r\ninclude {}/o*.conf\nrequirepass \"hidden\nmaxmemroy 1\n",
            dir.path().display()
        ),
    )
    .unwrap();
    fs::write(&other, format!("port 7000\ninclude {main}\n")).unwrap();
    let error = load(&[&main]).unwrap_err();
    assert!(error.contains(&format!("{other}:2: `include`: {main} includes itself")), "{error}");
    assert!(
        error.contains(&format!("{main}:4: a quote is not closed")) && !error.contains("hidden"),
        "{error}"
    );
    assert!(error.contains(&format!("{main}:5: `maxmemroy`: Bad directive")), "{error}");
    fs::write(&main, "port 7000\nport 7001\n").unwrap();
    assert_eq!(load(&["--config", &main]).unwrap().port, Some(7001));
    assert_eq!(load(&[&main, "--port", "7002"]).unwrap().port, Some(7002));
}

#[test]
fn an_existing_server_listens_where_it_did() {
    let flags = ["--bind", "127.0.0.1", "-::1", "--dir", "/data", "--unixsocket", "redis.sock"];
    assert_eq!(proxy(&flags, false).unixsocket.unwrap(), "/data/redis.sock");
    let (settings, dir) = (load(&flags).unwrap(), tempfile::tempdir().unwrap());
    fs::create_dir(dir.path().join("storage")).unwrap();
    let old = settings
        .apply(&proxy::Options::default(), false, settings.port_defaults.in_force(dir.path()))
        .unwrap();
    assert_eq!((old.also_listen, old.also_bind), (vec!["-[::1]:6379".to_owned()], Vec::new()));
    assert_eq!(old.unixsocket.unwrap(), "redis.sock");
}

#[test]
fn values_are_quoted_and_sized_as_redis_allows() {
    for (name, given, taken) in [
        ("save", "\"\"", ""),
        ("save", " 0900  +1 ", "900 1"),
        ("maxmemory", "", "0"),
        ("maxmemory", "01kb", "1024"),
        ("maxmemory", "18446744073709551615", "9223372036854775807"),
        ("proto-max-bulk-len", "4gb", "4294967295"),
        ("client-output-buffer-limit", "replica 8gb '1k' 060", "replica 4294967295 1000 60"),
    ] {
        assert_eq!(proxy(&[&format!("--{name}"), given], true).config_set, [format!("{name} {taken}")]);
    }
    assert_eq!(proxy(&["--requirepass YQ=="], true).requirepass, "YQ==");
    let without_tcp = proxy(&["--bind", "", "--unixsocket", "/s"], true);
    assert_eq!((&*without_tcp.listen, without_tcp.plain_listen), ("", None));
    for wrong in [
        ["--bind", ""],
        ["--save", "900"],
        ["--maxmemory", "-1"],
        ["--proto-max-bulk-len", "1"],
        ["--timeout", ""],
    ] {
        assert!(load(&wrong).is_err(), "{wrong:?}");
    }
}

#[test]
fn a_standalone_server_names_plain_listeners_as_replicas() {
    assert_eq!(proxy(&["--cluster-enabled", "no"], false).sentinel_cluster_replicas, Some(false));
    assert_eq!(proxy(&[], false).sentinel_cluster_replicas, None);
}

#[test]
fn bytes_that_are_not_utf8_are_skipped_in_comments_and_explained_in_values() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("redis.conf");
    let read = |text: &[u8]| {
        fs::write(&path, text).unwrap();
        load(&[path.to_str().unwrap()])
    };
    let settings = read(b"# gr\xF6\xDFer\r\nrequirepass \"\\xc3\\xb6\"\r\n").unwrap();
    assert_eq!(settings.proxy["requirepass"], "\u{F6}");
    assert!(read(b"requirepass \xF6").unwrap_err().contains("save the file as UTF-8"));
    assert!(read(br#"requirepass "\xff""#).unwrap_err().contains("by its SHA-256"));
    read(format!("user default on #{} ~* &* +@all", "a8".repeat(32)).as_bytes()).unwrap();

    let flags = ["--requirepass".into(), OsString::from_vec(vec![0xFF])];
    let settings = RedisSettings::load(&CommandLine::split(flags, &crate::command())).unwrap();
    assert!(settings.notices.iter().any(|notice| notice.contains("not UTF-8")));
}
