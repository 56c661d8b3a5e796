//! The forms in which people bring Redis's data: through pipes, compressed, as a data directory, or in parts.
//!
//! The installed redis-server writes the data, and a shell makes the forms as a user would.

use std::{path::PathBuf, process::Command};

use miraft_tests::{
    binary,
    cluster::{TestCluster, info_field},
    real_redis::RealRedis,
    resp::{Connection, play, run},
    wait,
};
use tempfile::TempDir;

use super::{TIMEOUT, assert_refused, start};

/// The replies that the server's latest data gives.
const LATEST: &str = "MGET changed saved late => [new 1 1]\nSELECT 1 => OK\nGET other => 1\nSELECT 0 => OK";

/// A Redis with an appendonlydir and an older dump.rdb, a cluster, and a directory to work in.
struct Scene {
    redis: RealRedis,
    source: Connection,
    cluster: TestCluster,
    client: Connection,
    work: TempDir,
}

impl Scene {
    async fn start() -> Self {
        let options = ["--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0"];
        let redis = RealRedis::start(&options).await;
        let mut source = Connection::open(&redis.address).await.unwrap();
        play(&mut source, "SET changed old => OK").await;
        run(&mut source, "BGREWRITEAOF").await;
        wait::until("the base file is written", TIMEOUT, async || {
            let mut source = Connection::open(&redis.address).await?;
            anyhow::ensure!(info_field(&mut source, "INFO", "aof_rewrite_in_progress").await? == "0");
            anyhow::Ok(())
        })
        .await;
        let later =
            "SET changed new => OK\nSET late 1 => OK\nSELECT 1 => OK\nSET other 1 => OK\nSELECT 0 => OK";
        play(&mut source, &format!("SET saved 1 => OK\nSAVE => OK\n{later}")).await;
        let dir = PathBuf::from(source.run("CONFIG GET dir").await.unwrap().items()[1].text());
        let (cluster, work) = (start().await, tempfile::tempdir().unwrap());
        miraft_tests::copy_directory(&dir, &work.path().join("data"));
        Self { redis, source, client: cluster.connect().await, cluster, work }
    }

    /// Runs a script in which `import` imports into the cluster and `dump` writes the server's dump to a pipe.
    fn shell(&self, script: &str) -> Result<String, String> {
        let functions = r#"import() { "$MIRAFT" import --to "$TO" "$@"; }
            dump() { redis-cli -u "redis://$REDIS" --rdb - 2>/dev/null | cat; }"#;
        let mut bash = Command::new("bash");
        bash.args(["-ec", &format!("{functions}\n{script}")]).current_dir(self.work.path());
        bash.env("MIRAFT", binary("miraft"))
            .env("TO", self.cluster.plain())
            .env("REDIS", &self.redis.address);
        let output = bash.output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    /// Checks that a script imports the latest data and says `fragment`, and empties the cluster again.
    async fn assert_imports(&mut self, script: &str, fragment: &str) {
        let report = self.shell(script).unwrap_or_else(|output| panic!("{script}: {output}"));
        assert!(report.contains("imported 4 keys") && report.contains(fragment), "{script}: {report}");
        play(&mut self.client, &format!("{LATEST}\nFLUSHALL => OK")).await;
    }

    /// Checks that a script fails with `cause` before any write.
    async fn assert_refuses(&mut self, script: &str, cause: &str) {
        let outcome = self.shell(script);
        assert!(outcome.is_err(), "{script}: {outcome:?}");
        assert_refused(outcome, &["nothing was imported", cause]);
        play(&mut self.client, "DBSIZE => 0").await;
    }
}

// covers: D8
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipes_and_gzip_are_imported_or_refused_as_a_whole() {
    let scene = &mut Scene::start().await;
    scene
        .shell("dump > d.rdb; head -c -40 d.rdb > exact; cat data/appendonlydir/*.{rdb,aof} > one.aof")
        .unwrap();
    for (script, fragment) in [
        ("import d.rdb", "d.rdb: 4 keys"),
        ("mkdir tmp; dump | import - --scratch tmp; rmdir tmp", "standard input: 4 keys"),
        ("import - < d.rdb", ""),
        ("dump | gzip | import /dev/stdin", ""),
        ("import <(dump)", ""),
        ("mkfifo fifo; cat one.aof > fifo & import fifo", "commands"),
        ("gzip < one.aof > any-name; import any-name", "commands"),
        ("{ head -c 1 d.rdb | gzip; tail -c +2 d.rdb | gzip; head -c 99 /dev/zero; } | import -", ""),
        ("{ cat exact; head -c 3000000 /dev/zero; } | import -", "3000000 bytes after its end are ignored"),
        // Redis Enterprise writes the slot and the idle time of keys. A checksum of 0 is not checked.
        (
            r"{ head -c 9 exact; printf '\x79\x05\x6b\x40\x43'; head -c -8 exact | tail -c +10; head -c 8 /dev/zero; } | import -",
            "",
        ),
    ] {
        scene.assert_imports(script, fragment).await;
    }
    for (script, cause) in [
        ("head -c -3 exact | import -", "standard input: it is cut off"),
        ("gzip < one.aof | head -c -4 | import -", "gzip data is cut off or damaged"),
        ("true | import -", "standard input is empty"),
        ("true | gzip | import -", "is empty"),
        ("yes | import -", "neither an RDB file nor"),
        ("dump | import - --scratch missing", "--scratch"),
        ("cat d.rdb d.rdb | import -", "another RDB file follows"),
        ("cat d.rdb data/appendonlydir/*.aof | import -", "damaged after byte"),
        ("{ cat data/appendonlydir/*.rdb; head -c 99 /dev/zero; } | import -", "damaged after byte"),
        ("redis-cli -u redis://$REDIS --rdb - 2>&1 | import -", "messages of redis-cli"),
        ("tar -cz data | import -", "tar archive; unpack it with `tar -xf"),
        ("gzip < d.rdb | gzip | import -", "gzip twice"),
        (r"printf 'PK\3\4....' | import -", "zip archive"),
        (r"printf '\x28\xb5\x2f\xfd....' | import -", "`zstd -dc FILE | miraft import -`"),
        (r"printf '\xfd7zXZ\0....' | import -", "compressed with xz"),
        (r"printf 'REDIS0012\x65....' | import -", "Redis Enterprise"),
    ] {
        scene.assert_refuses(script, cause).await;
    }
    let export = format!("import d.rdb; REDIS={} dump > own.rdb", scene.cluster.plain());
    scene.assert_imports(&export, "").await;
    scene.assert_imports("import own.rdb", "own.rdb").await;
}

// covers: D8
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_gives_its_latest_data_and_a_part_of_it_is_refused() {
    let scene = &mut Scene::start().await;
    let copy = "rm -rf copy; cp -a data copy; cd copy";
    for (script, fragment) in [
        ("import data".to_owned(), "taking data/appendonlydir, last changed"),
        // A copy has made the older dump the file that was changed last.
        (format!("{copy}; touch -d tomorrow dump.rdb; import ."), "name ./dump.rdb instead"),
        (
            format!(
                "{copy}; rm -r appendonlydir; dump > temp-1.rdb; dump | gzip > own.rdb.gz; rm dump.rdb; import ."
            ),
            "own.rdb.gz",
        ),
        (
            format!(
                "{copy}; cat appendonlydir/*.{{rdb,aof}} > appendonly.aof; rm -r appendonlydir; import ."
            ),
            "taking ./appendonly.aof",
        ),
        ("import data/appendonlydir/*".to_owned(), ""),
        ("cd data/appendonlydir; import *.aof *.rdb".to_owned(), ""),
        (format!("{copy}; gzip -r .; import appendonlydir/*"), ""),
    ] {
        scene.assert_imports(&script, fragment).await;
    }
    let part = "only a part of the data that appendonly.aof.manifest lists; name the directory";
    for (script, cause) in [
        ("import data/appendonlydir/*.aof".to_owned(), part),
        ("import data/appendonlydir/*.rdb".to_owned(), part),
        ("import - < data/appendonlydir/*.rdb".to_owned(), part),
        ("ln -s data/appendonlydir/*.rdb link; import link".to_owned(), part),
        (format!("{copy}; rm */*.manifest; import appendonlydir/*"), "no .manifest file is beside it"),
        (format!("{copy}; rm */*.manifest; import ."), "has parts but no .manifest file"),
        (format!("{copy}; rm */*.aof; import ."), "incr.aof\", which is missing"),
        (format!("{copy}; truncate -s 0 */*.rdb; import ."), "base.rdb is empty"),
        (format!("{copy}; sed -i /incr/d */*.manifest; import ."), "does not list appendonly.aof.2.incr.aof"),
        (format!("{copy}; cp dump.rdb second.rdb; import ."), "several data sets"),
        ("import data/*".to_owned(), "data/appendonlydir and data/dump.rdb both have the key"),
    ] {
        scene.assert_refuses(&script, cause).await;
    }
    let base = scene.shell("cat data/appendonlydir/*.rdb | import - --check").unwrap();
    assert!(base.contains("only the base of an appendonlydir"), "{base}");
    let both = scene.shell("import data/dump.rdb data/appendonlydir --replace").unwrap();
    assert!(both.contains("the later path wins"), "{both}");
    play(&mut scene.client, &format!("{LATEST}\nFLUSHALL => OK")).await;

    // Two keys of one slot are not the same key.
    play(&mut scene.source, "CONFIG SET appendonly no => OK\nFLUSHALL => OK\nSET {changed}2 1 => OK").await;
    assert!(scene.shell("import <(dump) data/appendonlydir --check").unwrap().contains("can be imported"));

    // The server went on without its append-only files.
    let report =
        scene.shell("touch -d yesterday data/appendonlydir/*; dump > data/dump.rdb; import data").unwrap();
    assert!(report.contains("taking data/dump.rdb, which was saved at"), "{report}");
    play(&mut scene.client, "KEYS * => [{changed}2]").await;
}
