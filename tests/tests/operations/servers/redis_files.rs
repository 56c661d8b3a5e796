//! A new `miraft server` in the directory of a Redis loads that Redis's files, or does not start.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use miraft_tests::{
    free_port,
    hosts::{Hosts, text},
    real_redis::RealRedis,
    resp::{Connection, encode, play, run},
    wait,
};

use super::{
    redis_settings::{said, server},
    support::{TIMEOUT, expect, until_logged},
};

/// A directory of Redis, and the server that takes its place.
struct Place {
    hosts: Hosts,
    dir: PathBuf,
    port: String,
}

impl Place {
    fn new() -> Self {
        let hosts = Hosts::new(1);
        let dir = hosts.data_dir(1);
        fs::create_dir(&dir).unwrap();
        Self { hosts, dir, port: free_port().to_string() }
    }

    /// Starts a Redis in the directory, and returns it with a client.
    async fn redis(&self, flags: &str) -> (RealRedis, Connection) {
        let place = ["--dir", self.dir.to_str().unwrap()].into_iter();
        let redis = RealRedis::start(&Vec::from_iter(place.chain(flags.split_whitespace()))).await;
        let client = Connection::open(&redis.address).await.unwrap();
        (redis, client)
    }

    fn spawn(&mut self, flags: &str) {
        let _there_may_be_none = fs::remove_file(self.hosts.log(1));
        let mut command = server(&["--port", &self.port, "--dir", self.dir.to_str().unwrap()]);
        command.args(flags.split_whitespace());
        self.hosts.spawn(1, command);
    }

    /// Connects as soon as the port is open.
    async fn connect(&self) -> Connection {
        let address = format!("127.0.0.1:{}", self.port);
        wait::until("the port is open", TIMEOUT, async || {
            Connection::open(&address).await.map_err(|error| format!("{error}: {}", text(&self.hosts.log(1))))
        })
        .await
    }

    async fn start(&mut self, flags: &str) -> Connection {
        self.spawn(flags);
        until_logged(&self.hosts, 1, "ready: redis-cli").await;
        self.connect().await
    }

    /// Checks that a start fails with these words.
    async fn assert_fails(&mut self, flags: &str, words: &str) {
        self.spawn(flags);
        assert_eq!(self.hosts.ended(1).await, Some(1));
        let log = text(&self.hosts.log(1));
        assert!(log.contains(words) && !log.contains("ready: redis-cli"), "{words:?} in {log}");
    }

    /// Checks that a start fails with these words, and leaves the directory as it was.
    async fn assert_refused(&mut self, flags: &str, words: &str) {
        let before = names(&self.dir);
        self.assert_fails(flags, words).await;
        assert_eq!(names(&self.dir), before);
    }
}

fn names(dir: &Path) -> Vec<PathBuf> {
    let mut names = Vec::from_iter(fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()));
    names.sort();
    names
}

// covers: D11
#[tokio::test]
async fn a_dump_is_loaded_once_and_never_passes_for_a_backup() {
    let mut place = Place::new();
    let (redis, mut old) = place.redis("--dbfilename shop.rdb").await;
    let library = "#!lua name=shop\nredis.register_function('one', function() return 1 end)";
    old.call(["FUNCTION", "LOAD", library]).await.unwrap();
    play(&mut old, "SET counter 5000 => OK\nSELECT 3 => OK\nRPUSH list a b => 2\nSAVE => OK").await;
    let flags = "--dbfilename shop.rdb --requirepass hush --rename-command RESTORE hidden";
    place.assert_refused(flags, "a Redis still runs").await;
    drop(redis);
    place.assert_refused("", "name it in `dbfilename`").await;

    let mut new = place.start(flags).await;
    let script =
        "AUTH hush => OK\nINCR counter => 5001\nFCALL one 0 => 1\nSELECT 3 => OK\nLLEN list => 2\nSAVE => OK";
    play(&mut new, script).await;
    expect(&mut new, &[("RESTORE a 0 b", "ERR unknown command")]).await;
    let dump = place.dir.join("shop.rdb");
    assert!(!dump.exists());

    place.hosts.kill(1);
    fs::rename(place.dir.join("loaded-from-redis/shop.rdb"), &dump).unwrap();
    let long_ago = UNIX_EPOCH + Duration::from_secs(1000);
    fs::File::open(&dump).unwrap().set_modified(long_ago).unwrap();
    let mut new = place.start(flags).await;
    play(&mut new, "AUTH hush => OK\nINCR counter => 5002\nLASTSAVE => 1000").await;
    expect(&mut new, &[("BGSAVE", "ERR Nothing was saved"), ("SAVE", "ERR Nothing was saved")]).await;
    fs::remove_file(dump).unwrap();
    play(&mut new, "SAVE => OK").await;
}

#[tokio::test]
async fn a_load_evicts_no_key() {
    let mut place = Place::new();
    let (redis, mut old) = place.redis("").await;
    let fill = "for i = 1, 3000 do redis.call('SET', 'key' .. i, string.rep('x', 1000)) end";
    old.call(["EVAL", fill, "0"]).await.unwrap();
    play(&mut old, "SAVE => OK").await;
    drop(redis);
    place.assert_fails("--maxmemory 2mb --maxmemory-policy allkeys-lru", "need more than `maxmemory`").await;
    play(&mut place.start("--maxmemory 8mb --maxmemory-policy allkeys-lru").await, "DBSIZE => 3000").await;
}

#[tokio::test]
async fn a_second_try_does_not_serve_the_data_of_the_first() {
    let mut place = Place::new();
    play(&mut place.start("").await, "SET counter 1 => OK").await;
    place.hosts.kill(1);
    let (redis, mut old) = place.redis("").await;
    play(&mut old, "SET counter 7 => OK\nSAVE => OK").await;
    drop(redis);
    place.assert_refused("", "has come or changed since this server last started").await;
    // A file that is moved here keeps its date.
    fs::File::open(place.dir.join("dump.rdb")).unwrap().set_modified(UNIX_EPOCH).unwrap();
    place.assert_refused("", "has come or changed since this server last started").await;
    // The server seems to have run beside the file for an hour.
    let later = fs::File::create(place.dir.join("storage/later")).unwrap();
    later.set_modified(later.metadata().unwrap().modified().unwrap() + Duration::from_secs(3600)).unwrap();
    play(&mut place.start("").await, "GET counter => 1").await;
    place.hosts.kill(1);
    for part in ["meta", "storage"] {
        fs::remove_dir_all(place.dir.join(part)).unwrap();
    }
    let mut new = place.start("").await;
    play(&mut new, "INCR counter => 8").await;

    // An export under the name of the dump is no sign of a Redis.
    new.write(b"PSYNC ? -1\r\n").await.unwrap();
    let export = new.read_file().await.unwrap();
    place.hosts.kill(1);
    fs::write(place.dir.join("dump.rdb"), export).unwrap();
    play(&mut place.start("").await, "INCR counter => 9").await;
}

#[tokio::test]
async fn the_settings_choose_between_the_dump_and_the_append_only_files() {
    for (flags, expected) in [("--appendonly yes", "2"), ("--appendonly no", "1")] {
        let mut place = Place::new();
        let (redis, mut old) = place.redis("--appendonly yes --appendfsync always").await;
        play(&mut old, "INCR n => 1\nSAVE => OK\nINCR n => 2").await;
        drop(redis);
        place.assert_refused("", "`--appendonly yes` to load the second").await;
        let dump = fs::File::open(place.dir.join("dump.rdb")).unwrap();
        dump.set_modified(UNIX_EPOCH).unwrap();
        place.assert_refused("--appendonly no", "was changed after").await;
        #[allow(clippy::disallowed_methods, reason = "the server compares the times of real files")]
        dump.set_modified(SystemTime::now()).unwrap();
        assert_eq!(run(&mut place.start(flags).await, "GET n").await, expected);
        assert!(!place.dir.join("dump.rdb").exists() && !place.dir.join("appendonlydir").exists());
    }
}

#[tokio::test]
async fn a_dump_from_after_the_end_of_the_append_only_files_is_taken() {
    let mut place = Place::new();
    let (redis, mut old) = place.redis("--appendonly yes --appendfsync always").await;
    play(&mut old, "INCR n => 1\nCONFIG SET appendonly no => OK\nINCR n => 2\nSAVE => OK").await;
    drop(redis);
    for file in names(&place.dir.join("appendonlydir")) {
        fs::File::open(file).unwrap().set_modified(UNIX_EPOCH).unwrap();
    }
    play(&mut place.start("--appendonly yes").await, "GET n => 2").await;
}

#[tokio::test]
async fn a_later_dump_with_other_keys_than_the_append_only_files_stops_the_start() {
    let mut place = Place::new();
    let (redis, mut old) = place.redis("--appendonly yes --appendfsync always").await;
    play(&mut old, "INCR n => 1").await;
    drop(redis);
    for file in names(&place.dir.join("appendonlydir")) {
        fs::File::open(file).unwrap().set_modified(UNIX_EPOCH).unwrap();
    }
    let (redis, mut mistaken) = place.redis("").await;
    play(&mut mistaken, "SET other 1 => OK\nSAVE => OK").await;
    drop(redis);
    place.assert_refused("--appendonly yes", "has other keys").await;
    fs::remove_file(place.dir.join("dump.rdb")).unwrap();
    play(&mut place.start("--appendonly yes").await, "GET n => 1").await;
}

#[tokio::test]
async fn files_that_would_be_passed_over_or_loaded_in_part_stop_the_start() {
    let mut place = Place::new();
    let (redis, mut old) = place.redis("").await;
    play(&mut old, "SET a 1 => OK\nSAVE => OK").await;
    drop(redis);
    place.assert_refused("--appendonly yes", "add `--appendonly no`").await;
    place.assert_refused("--cluster-enabled yes", "one node of Redis").await;
    let joined = said(place.hosts.server(1).arg("--check-config").output().unwrap());
    assert!(joined.contains("only a server without `join`"), "{joined}");
    for flags in [&["--standalone"][..], &["--port", &place.port, "--data-dir", "new"]] {
        let beside = said(server(flags).arg("--check-config").current_dir(&place.dir).output().unwrap());
        assert!(beside.contains("./dump.rdb: add `--dir .`"), "{beside}");
    }

    let dump = place.dir.join("dump.rdb");
    let whole = fs::read(&dump).unwrap();
    fs::write(&dump, &whole[..whole.len() - 12]).unwrap();
    place.assert_refused("", "cut off").await;
    fs::remove_file(dump).unwrap();

    let log = place.dir.join("appendonly.aof");
    let set = encode(["SET", "a", "2"]);
    fs::write(&log, [&set[..], &encode(["TS.ADD", "series", "1", "1"])].concat()).unwrap();
    place.assert_refused("", "add `--appendonly yes`").await;
    place.assert_refused("--appendonly yes", "TS.ADD").await;
    fs::write(&log, [&set[..], &set[..9]].concat()).unwrap();
    place.assert_refused("--appendonly yes --aof-load-truncated no", "middle of a command").await;
    play(&mut place.start("--appendonly yes").await, "GET a => 2").await;
}

#[tokio::test]
async fn a_start_with_dir_and_one_without_do_not_miss_the_data_of_each_other() {
    let mut place = Place::new();
    play(&mut place.start("").await, "SET a 1 => OK").await;
    place.hosts.kill(1);
    let without = said(server(&["--check-config"]).current_dir(&place.dir).output().unwrap());
    assert!(without.contains("add `--data-dir .`"), "{without}");

    let moved = place.hosts.dir().join("moved");
    let below = place.dir.join("miraft-server");
    fs::rename(&place.dir, &moved).unwrap();
    fs::create_dir(&place.dir).unwrap();
    fs::rename(&moved, &below).unwrap();
    let flag = format!("--data-dir {}", below.display());
    place.assert_refused("", &flag).await;
    play(&mut place.start(&flag).await, "GET a => 1").await;
}

#[tokio::test]
async fn an_interrupted_load_begins_again_and_no_client_sees_a_part() {
    const KEYS: usize = 10_000;
    let mut place = Place::new();
    let (redis, mut old) = place.redis("--databases 20 --enable-debug-command yes").await;
    let script = format!("DEBUG POPULATE {KEYS} => OK\nSELECT 19 => OK\nSET last 1 => OK\nSAVE => OK");
    play(&mut old, &script).await;
    drop(redis);
    // This fails after the keys of the first database.
    place.assert_fails("", "raise the setting `databases`").await;
    let [dump, hidden] = ["dump.rdb", "hidden"].map(|name| place.dir.join(name));
    fs::rename(&dump, &hidden).unwrap();
    place.assert_refused("", "only a part of the data").await;
    fs::rename(&hidden, &dump).unwrap();

    let flags = "--databases 20 --rename-command FLUSHALL hidden";
    place.spawn(flags);
    until_logged(&place.hosts, 1, "importing").await;
    place.hosts.kill(1);
    place.spawn(flags);
    play(&mut place.connect().await, &format!("DBSIZE => {KEYS}\nSELECT 19 => OK\nINCR last => 2")).await;
}

#[tokio::test]
async fn the_mark_of_a_load_harms_no_other_cluster() {
    let mut place = Place::new();
    place.spawn("");
    play(&mut place.connect().await, "PING => PONG\nSET a own => OK").await;
    place.hosts.kill(1);
    let (redis, mut old) = place.redis("").await;
    play(&mut old, "SET a old => OK\nSAVE => OK").await;
    drop(redis);
    fs::write(place.dir.join("redis-files.loading"), "another").unwrap();
    play(&mut place.start("").await, "GET a => own").await;
}
