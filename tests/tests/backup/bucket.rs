//! Backups in a real S3 server that fails, stalls, is slow or does not delete, and the choice of that server.

use std::{
    process::Command,
    time::{Duration, Instant},
};

use local_cluster::Role;
use miraft_tests::{binary, cluster::TestCluster, resp::send_all, rng::Rng, wait};
use serde_json::Value as Json;

use crate::{
    control::findings,
    faults::{assert_restorable, metric},
    gateway::{Fate, Gateway, SLOW_DOWN},
    moments::{self, filler, items, list_until},
    s3::BUCKET,
    support::{CREDENTIALS, Running, Setup, TIMEOUT, assert_same_contents, backup, backup_json},
    weed::Weed,
};

/// The longest time that a command of a slow test may take.
const SLOW_TIMEOUT: Duration = Duration::from_secs(1800);
/// The time, in milliseconds, that a proxy gives a command with the largest value on a busy machine.
const DEADLINE_MS: u64 = 60_000;

/// Stores and returns a value of `mib` MiB that cannot be compressed. In a hash it stays one record.
async fn set_large(cluster: &TestCluster, mib: usize) -> Vec<u8> {
    let mut random = Rng::new(0, "large");
    // The block is longer than the distance over which zstd finds repetitions.
    let block: Vec<u8> = (0..(4 << 20) / 8).flat_map(|_| random.u64().to_le_bytes()).collect();
    let value = block.repeat(mib / 4);
    let stored = cluster.connect().await.call([&b"HSET"[..], b"large", b"field", &value]).await;
    assert_eq!(stored.unwrap().error(), None);
    value
}

/// Restores the newest moment into a new cluster, and panics unless it has the large value.
async fn assert_restores_large(setup: &Setup, value: &[u8]) {
    let target = Setup::without_archive().option(Role::Proxy, "deadline_ms", DEADLINE_MS).start().await;
    let restore = Running::start(Some(&target), &format!("restore --archive {}", setup.archive()));
    restore.end_within(SLOW_TIMEOUT).await.ok();
    assert!(target.connect().await.run("HGET large field").await.unwrap().bytes() == Some(value));
}

// covers: R7
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_a_stall_and_lost_replies_cost_a_copy_and_a_restore_only_their_requests() {
    let Some(weed) = Weed::start().await else { return };
    let (gateway, setup) = (&weed.gateway, Setup::s3(&weed.gateway.address, BUCKET));
    let cluster = setup.start().await;
    let value = set_large(&cluster, 20).await;
    gateway.script([
        ("partNumber=2", 8, SLOW_DOWN),
        ("partNumber=3", 1, Fate::Cut(0)),
        ("?uploadId=", 1, Fate::Cut(0)),
        ("/settings", 1, Fate::Stall),
    ]);
    let ran = backup(&cluster, "now").await;
    assert!(ran.stderr.contains("(SlowDown)") && ran.ok().starts_with("complete: 1 key"));
    assert_eq!(gateway.count(|_, fate| fate != Fate::Pass), 11);
    assert_eq!(gateway.count(|line, _| line.contains("partNumber=1")), 1);

    gateway.script([("/settings", 8, SLOW_DOWN), ("/1-", 20, Fate::Cut(1 << 20))]);
    assert_restores_large(&setup, &value).await;
    assert!(gateway.count(|_, fate| fate == Fate::Cut(1 << 20)) > 10);

    // The same server through TLS.
    let mut list = Command::new(binary("miraft"));
    list.args([
        "backup",
        "list",
        "--archive",
        &format!("s3://{BUCKET}/backups?endpoint=https://{}", weed.tls_address),
    ]);
    let listed =
        list.env_clear().envs(CREDENTIALS).env("SSL_CERT_FILE", weed.certificate()).output().unwrap();
    assert!(String::from_utf8_lossy(&listed.stdout).contains("complete"), "{listed:?}");
    let refused = list.env_remove("SSL_CERT_FILE").output().unwrap();
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("does not trust the certificate"),
        "{refused:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_needs_no_tail_and_old_ones_are_deleted_or_that_is_reported() {
    let Some(weed) = Weed::start().await else { return };
    let setup = Setup::s3(&weed.gateway.address, BUCKET).option(Role::Storage, "archive_retry_ms", 0);
    let cluster = setup.start().await;
    moments::begin(&cluster).await;
    let first = backup_json(&cluster, "list").await["copies"][0]["id"].clone();

    weed.gateway.script([("/tail-data/", usize::MAX, Fate::Refuse(400, "EntityTooLarge"))]);
    send_all(&mut cluster.connect().await, filler("key", 10, 1000)).await;
    assert!(backup(&cluster, "now").await.ok().starts_with("complete: 10 keys"));
    weed.gateway.script([]);
    assert_restorable(&cluster, &setup).await;

    weed.gateway.script([("DELETE ", usize::MAX, Fate::Refuse(403, "AccessDenied"))]);
    let failures = metric(&cluster, "miraft_backup_failures_total").await;
    backup(&cluster, "policy --keep 1s --log 0 --yes").await.ok();
    backup(&cluster, "now").await.ok();
    list_until(&cluster, "the failure is listed", async |list: &Json| !items(list, "problems").is_empty())
        .await;
    for said in [backup(&cluster, "list").await.ok(), findings(&cluster)] {
        assert!(
            said.contains("old backups are not being deleted") && said.contains("refuses access"),
            "{said}"
        );
    }
    assert!(metric(&cluster, "miraft_backup_failures_total").await > failures);

    // Some servers cannot delete several objects with one request.
    weed.gateway.script([("?delete", usize::MAX, Fate::Refuse(501, "NotImplemented"))]);
    let is_tidy = async |list: &Json| items(list, "problems").is_empty() && items(list, "copies").len() == 1;
    assert_ne!(list_until(&cluster, "old copies are deleted", is_tidy).await["copies"][0]["id"], first);
    let data = format!("/copy-data/{}/", first.as_str().unwrap());
    let is_deletion =
        |line: &str, fate| line.starts_with("DELETE") && line.contains(&data) && fate == Fate::Pass;
    assert_eq!(weed.gateway.count(is_deletion), 2);
    wait::until_true("the doctor is content", TIMEOUT, async || findings(&cluster).is_empty()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_endpoint_gets_the_requests_but_never_the_role_of_the_machine() {
    let (named, other) = (Gateway::refusing().await, Gateway::refusing().await);
    // Every other place that the command might ask is the second mock.
    let elsewhere = ["AWS_METADATA_ENDPOINT", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"];
    let list = |scheme: &str, credentials: &[(&str, &str)]| {
        let mut command = Command::new(binary("miraft"));
        command.args([
            "backup",
            "list",
            "--archive",
            &format!("s3://{BUCKET}?endpoint={scheme}://{}", named.address),
        ]);
        command.env_clear().envs(elsewhere.map(|name| (name, format!("http://{}", other.address))));
        let output =
            command.env("SSL_CERT_FILE", "/dev/null").envs(credentials.iter().copied()).output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && said.lines().count() == 1, "{said}");
        said
    };
    for credentials in [&[][..], &CREDENTIALS[..1], &CREDENTIALS.map(|(name, _)| (name, ""))] {
        assert!(list("http", credentials).contains("set AWS_ACCESS_KEY_ID"));
    }
    assert!(list("https", &CREDENTIALS).contains("install the package ca-certificates"));
    assert_eq!(named.count(|_, _| true), 0);
    assert!(list("http", &CREDENTIALS).contains("refuses access"));
    assert_eq!([named, other].map(|mock| mock.count(|_, _| true)), [1, 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "sends 512 MiB through a slow link"]
async fn a_value_of_512_mib_goes_through_a_slow_link_in_a_tail_and_in_a_copy() {
    let Some(weed) = Weed::start().await else { return };
    let setup = Setup::s3(&weed.gateway.address, BUCKET).option(Role::Proxy, "deadline_ms", DEADLINE_MS);
    let cluster = setup.start().await;
    moments::begin(&cluster).await;
    // The tail takes more than two minutes.
    weed.gateway.set(|_| Fate::Slow(4 << 20));
    let value = set_large(&cluster, 512).await;
    let is_completion = |line: &str, _| line.starts_with("POST") && line.contains("?uploadId=");
    wait::until_true("the tail is written", SLOW_TIMEOUT, async || weed.gateway.count(is_completion) > 0)
        .await;
    weed.gateway.set(|_| Fate::Slow(12 << 20));
    moments::next(&cluster).await;
    assert_eq!(items(&backup_json(&cluster, "list").await, "copies").len(), 1);
    assert_restores_large(&setup, &value).await;

    weed.gateway.script([]);
    Running::start(Some(&cluster), "now").end_within(SLOW_TIMEOUT).await.ok();
    assert_restores_large(&setup, &value).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "lets the archive fail for minutes"]
async fn a_copy_and_a_restore_outlast_minutes_of_errors_and_stalls() {
    let Some(weed) = Weed::start().await else { return };
    let setup = Setup::s3(&weed.gateway.address, BUCKET).nodes(3).groups(3);
    let cluster = setup.start().await;
    send_all(&mut cluster.connect().await, filler("key", 1000, 1000)).await;
    moments::begin(&cluster).await;
    // All requests fail from the first one for the data of a copy on, in another way each minute.
    let fail_for_three_minutes = || {
        let mut began = None;
        weed.gateway.set(move |line| {
            began = began.or_else(|| line.contains("/copy-data/").then(Instant::now));
            let minute = began.map(|began| began.elapsed().as_secs() as usize / 60);
            *minute.and_then(|at| [SLOW_DOWN, Fate::Stall, Fate::Cut(0)].get(at)).unwrap_or(&Fate::Pass)
        });
    };
    fail_for_three_minutes();
    Running::start(Some(&cluster), "now --name outlasting").end_within(SLOW_TIMEOUT).await.ok();
    let log = |id| std::fs::read_to_string(cluster.log(id)).unwrap();
    assert!(cluster.members().iter().all(|member| !log(member.id).contains("a backup has failed")));
    moments::next(&cluster).await;
    assert!(items(&backup_json(&cluster, "list").await, "gaps").is_empty());

    let target = Setup::without_archive().start().await;
    fail_for_three_minutes();
    let restore = Running::start(Some(&target), &moments::restoring(setup.archive(), "outlasting"));
    restore.end_within(SLOW_TIMEOUT).await.ok();
    assert_same_contents(&target, &cluster).await;
}
