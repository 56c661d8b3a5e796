//! Tests that `miraft recover` makes a working cluster without a usable directory of meta.

use std::{fs, path::Path};

use local_cluster::{Config, MemberId, Role};
use miraft_tests::{
    cluster::TestCluster,
    copy_directory,
    hosts::Hosts,
    keys::Keys,
    miraft,
    resp::{Connection, run},
    wait,
};
use test_kit::TIMEOUT;

const LIBRARY: &str = "#!lua name=kept\nredis.register_function('answer', function() return 42 end)";
const OPEN: &str = "WITHOUT A PASSWORD";
const CLOSED: &str = "no client can log in";

fn recover(dir: &Path, flags: &[&str]) -> Result<String, String> {
    miraft(["recover", dir.to_str().unwrap()].iter().chain(flags))
}

/// Waits until the doctor has no warning, so that the cluster survives the loss of any host.
async fn until_safe(hosts: &Hosts, host: u8) {
    let doctor =
        async || miraft(["doctor", "--meta", &hosts.meta(host)]).map_err(|report| report + &hosts.logs());
    let report = wait::until("the doctor has no warning", TIMEOUT, async || {
        doctor()
            .await
            .and_then(|report| if report.contains("one machine,") { Err(report) } else { Ok(report) })
    });
    assert!(report.await.contains("ok       the cluster survives the loss of any one machine"));
}

// covers: R8
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_servers_storage_directory_makes_a_cluster_again() {
    let mut hosts = Hosts::new(3);
    let file = hosts.dir().join("miraft.toml");
    fs::write(&file, "[meta]\ngroups = 2\n").unwrap();
    hosts.flags = vec!["--config".to_owned(), file.display().to_string()];
    hosts.form().await;
    let mut keys = Keys::default();
    keys.write(&hosts.plain(1)).await;
    let add = ["cluster", "namespaces", "add", "spread", "--meta", &hosts.meta(1)];
    wait::until("a rule is added", TIMEOUT, async || miraft(add)).await;
    let mut client = Connection::open(&hosts.plain(1)).await.unwrap();
    assert_eq!(run(&mut client, "HSET spread a 1 b 2 c 3").await, "3");
    assert_eq!(client.call(["FUNCTION", "LOAD", LIBRARY]).await.unwrap().text(), "kept");
    until_safe(&hosts, 1).await;
    assert_eq!(run(&mut client, "CONFIG SET requirepass forgotten").await, "OK");
    let mark = hosts.data_dir(3).join("storage/has-password");
    wait::until_true("the storage node knows that there is a password", TIMEOUT, async || mark.exists())
        .await;
    for host in 1..=3 {
        hosts.kill(host);
        fs::remove_dir_all(hosts.data_dir(host).join("meta")).unwrap();
    }
    fs::remove_dir_all(hosts.data_dir(1)).unwrap();

    let dir = hosts.data_dir(3);
    assert!(recover(&dir, &[]).unwrap().contains(CLOSED) && !dir.join("meta").exists());
    let report = recover(&dir, &["--write", "--yes"]).unwrap();
    assert!(report.contains(CLOSED) && report.contains("lost: users"), "{report}");
    let aclfile = hosts.dir().join("users.acl");
    fs::write(&aclfile, "user shop on >shop ~* +@all\nuser default on nopass ~* +@all\n").unwrap();
    let mut with_other_users = hosts.server(3);
    with_other_users.arg("--aclfile").arg(aclfile);
    hosts.spawn(3, with_other_users);
    wait::until("a client needs a password", TIMEOUT, async || {
        let said = Connection::open(&hosts.plain(3)).await?.run("HLEN spread").await?;
        assert_eq!(said.int(), None);
        anyhow::ensure!(said.to_string().contains("NOAUTH"), "{said}");
        anyhow::Ok(())
    })
    .await;
    let mut client = Connection::open(&hosts.plain(3)).await.unwrap();
    assert_eq!(run(&mut client, "AUTH shop shop").await, "OK");
    let reset = ["cluster", "reset-password", "--password", "new", "--meta", &hosts.meta(3)];
    wait::until("meta takes a password", TIMEOUT, async || miraft(reset)).await;
    assert_eq!(run(&mut client, "AUTH new").await, "OK");
    assert_eq!(run(&mut client, "ACL SETUSER default nopass").await, "OK");
    keys.assert_there(&hosts.plain(3)).await;
    let mut client = Connection::open(&hosts.plain(3)).await.unwrap();
    assert_eq!(run(&mut client, "HLEN spread").await, "3");
    assert_eq!(run(&mut client, "FCALL answer 0").await, "42");
    assert_eq!(run(&mut client, "FUNCTION DELETE kept").await, "OK", "meta has the library too");
    keys.write(&hosts.plain(3)).await;

    // One host comes back empty, and one with its old replicas.
    for host in [1, 2] {
        hosts.start(host);
    }
    until_safe(&hosts, 3).await;
    hosts.kill(3);
    keys.write(&hosts.plain(1)).await;
    keys.assert_there(&hosts.plain(2)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_configured_password_opens_a_rebuilt_cluster() {
    let mut hosts = Hosts::new(1);
    hosts.flags = ["--requirepass", "kept"].map(str::to_owned).into();
    let set = async |hosts: &Hosts| {
        wait::until("the password admits a client", TIMEOUT, async || {
            let mut client = Connection::open(&hosts.plain(1)).await?;
            client.run("AUTH kept").await?;
            let said = client.run("SET k v").await?.to_string();
            anyhow::ensure!(said == "OK", "{said}");
            anyhow::Ok(())
        })
        .await;
    };
    hosts.start(1);
    set(&hosts).await;
    let dir = hosts.data_dir(1);
    wait::until_true("the password is marked", TIMEOUT, async || dir.join("storage/has-password").exists())
        .await;
    hosts.kill(1);
    fs::remove_dir_all(dir.join("meta")).unwrap();
    assert!(recover(&dir, &["--write", "--yes"]).unwrap().contains(CLOSED));
    let flags = std::mem::take(&mut hosts.flags);
    hosts.start(1);
    wait::until_true("the doctor names the next step", TIMEOUT, async || {
        miraft(["doctor", "--meta", &hosts.meta(1)])
            .is_err_and(|said| said.contains("cluster reset-password"))
    })
    .await;
    hosts.kill(1);
    hosts.flags = flags;
    hosts.start(1);
    set(&hosts).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stale_meta_directory_beside_newer_data_gives_only_its_users() {
    let mut hosts = Hosts::new(3);
    hosts.form().await;
    let mut keys = Keys::default();
    keys.write(&hosts.plain(1)).await;
    assert_eq!(run(&mut hosts.client(3).await, "ACL SETUSER early on >word +ping").await, "OK");
    until_safe(&hosts, 1).await;
    hosts.kill(3);
    let (dir, stale) = (hosts.data_dir(3), hosts.dir().join("stale"));
    copy_directory(&dir.join("meta"), &stale);
    fs::remove_dir_all(&dir).unwrap();
    keys.write(&hosts.plain(1)).await;
    hosts.start(3);
    until_safe(&hosts, 1).await;
    (1..=3).for_each(|host| hosts.kill(host));
    fs::remove_dir_all(dir.join("meta")).unwrap();
    fs::rename(&stale, dir.join("meta")).unwrap();

    let report = recover(&dir, &["--write", "--yes"]).unwrap();
    assert!(report.contains("since the replica of meta fell behind") && report.contains(OPEN), "{report}");
    hosts.start(3);
    keys.assert_there(&hosts.plain(3)).await;
    keys.write(&hosts.plain(3)).await;
    assert_eq!(run(&mut hosts.client(3).await, "AUTH early word").await, "OK");
    for host in [1, 2] {
        fs::remove_dir_all(hosts.data_dir(host)).unwrap();
        hosts.start(host);
    }
    until_safe(&hosts, 3).await;
}

/// Each of three storage nodes has two of three groups.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn meta_is_rebuilt_from_groups_on_several_storage_nodes() {
    let change = |config: Config| config.option(Role::Meta, "groups", 3).option(Role::Meta, "replication", 2);
    let mut cluster = TestCluster::start_separate(change).await;
    wait::until_true("meta has spread the replicas", TIMEOUT, async || {
        let Ok(state) = cluster.state().await else { return false };
        state.stores.keys().all(|id| state.groups.values().filter(|group| group.is_on(*id)).count() == 2)
    })
    .await;
    let mut keys = Keys::default();
    keys.write(&cluster.plain()).await;
    let (meta, storage) = (MemberId::meta(1), [1, 2, 3].map(MemberId::storage));
    let dirs = storage.map(|id| cluster.data_dir(id).unwrap().display().to_string());
    let new_meta = cluster.data_dir(meta).unwrap().display().to_string();
    let recover = |dirs: &[String], flags: &str| {
        miraft(["recover"].into_iter().chain(dirs.iter().map(String::as_str)).chain(flags.split(' ')))
    };
    let write = format!("--new-meta {new_meta} --write --yes");
    super::kill(&mut cluster, &storage);
    let refused = recover(&dirs, &format!("{write} --meta {}", cluster.meta_addresses()[0])).unwrap_err();
    assert!(refused.contains("still runs"), "{refused}");
    super::kill(&mut cluster, &[meta]);
    cluster.wipe(meta).unwrap();

    assert!(recover(&dirs, "--json").unwrap().contains("--new-meta DIR"));
    let refused = recover(&dirs[..1], &write).unwrap_err();
    assert!(refused.contains("hold no replica of the slots"), "{refused}");
    // The second run stands for the repetition after an interruption.
    for _ in 0..2 {
        recover(&dirs, &write).unwrap();
    }
    for id in [meta].into_iter().chain(storage) {
        cluster.restart(id).unwrap();
    }
    keys.assert_there(&cluster.plain()).await;
    keys.write(&cluster.plain()).await;
    cluster.wait_replicated(TIMEOUT).await;
}
