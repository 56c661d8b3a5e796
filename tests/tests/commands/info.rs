//! Compares INFO with that of a real redis-server, because some monitoring tools fail if a field is missing.

use std::time::Duration;

use miraft_tests::{
    cluster::{TestCluster, all_masters, info_field},
    real_redis::RealRedis,
    resp::Connection,
    wait,
};

/// The INFO fields of a real Redis that Miraft lacks or defines differently, each with the reason.
const EXCEPTIONS: [(&str, &str); 2] = [
    ("total_reads_processed", "how often Redis's event loop has read"),
    ("total_writes_processed", "and written"),
];

/// The INFO fields added in Redis 7.2, which the installed redis-server may lack.
const SINCE_7_2: [&str; 2] = ["total_blocking_keys", "total_blocking_keys_on_nokey"];

/// The format of an INFO value, as a monitoring tool would parse it.
#[derive(Debug, PartialEq, Eq)]
enum Form {
    Integer,
    Decimal,
    Percentage,
    /// A human-readable size, such as `1.20M`.
    Size,
    Word,
}

fn form(value: &str) -> Form {
    let is_number = |text: &str| text.parse::<f64>().is_ok();
    let digits = value.strip_prefix('-').unwrap_or(value);
    match value.char_indices().last() {
        Some(_) if digits.bytes().all(|byte| byte.is_ascii_digit()) => Form::Integer,
        Some(_) if is_number(value) => Form::Decimal,
        Some((at, '%')) if is_number(&value[..at]) => Form::Percentage,
        Some((at, 'B' | 'K' | 'M' | 'G' | 'T')) if is_number(&value[..at]) => Form::Size,
        _ => Form::Word,
    }
}

/// Returns the section titles and the fields with their values from `INFO everything`.
async fn told(address: &str) -> (Vec<String>, Vec<(String, String)>) {
    let text = Connection::open(address).await.unwrap().run("INFO everything").await.unwrap().text();
    let titles = text.lines().filter(|line| line.starts_with("# ")).map(str::to_owned).collect();
    let fields = text.lines().filter_map(|line| line.split_once(':'));
    (titles, fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
}

/// Returns true for INFO fields that exist once per command, error code or database in use.
fn is_one_of_many(name: &str) -> bool {
    ["cmdstat_", "errorstat_", "latency_percentiles_", "db"].iter().any(|prefix| name.starts_with(prefix))
}

// covers: O3
#[tokio::test]
async fn every_field_of_redis_is_there() {
    let redis = RealRedis::start(&[]).await;
    let cluster = TestCluster::start_with(all_masters).await;
    let (mut titles, expected) = told(&redis.address).await;
    // The real server runs without its modules.
    titles.push("# Search".to_owned());
    assert!(expected.len() > 150, "a real server tells more than {}", expected.len());
    for address in [cluster.plain(), cluster.cluster_addresses().remove(0)] {
        let (own_titles, own) = told(&address).await;
        assert_eq!(own_titles, titles);
        let find = |name: &str| own.iter().find(|(own, _)| own == name).map(|(_, value)| value);
        let mut wrong = Vec::new();
        for (name, value) in expected.iter().filter(|(name, _)| !is_one_of_many(name)) {
            let own = find(name);
            if EXCEPTIONS.iter().any(|(exception, _)| exception == name) {
                assert_eq!(own, None, "{name} is no exception any more");
            } else if own.map(|own| form(own)) != Some(form(value)) {
                wrong.push(format!("{name}: {own:?} instead of {value}"));
            }
        }
        wrong.extend(SINCE_7_2.iter().filter(|name| find(name).is_none()).map(|name| (*name).to_owned()));
        assert!(wrong.is_empty(), "{wrong:#?}");
        let mut names: Vec<&String> =
            own.iter().map(|(name, _)| name).filter(|name| !name.ends_with("module")).collect();
        names.sort();
        assert!(names.windows(2).all(|pair| pair[0] != pair[1]), "a field is told twice: {names:?}");
    }
}

/// A backup script that requests a save and polls for its completion terminates.
#[tokio::test]
async fn a_backup_is_waited_for() {
    let cluster = TestCluster::start().await;
    let mut client = cluster.connect().await;
    let before = client.run("LASTSAVE").await.unwrap().int().unwrap();
    for (command, reply) in [
        ("SAVE", "OK"),
        ("BGSAVE", "Background saving started"),
        ("BGSAVE schedule", "Background saving started"),
    ] {
        assert_eq!(client.run(command).await.unwrap().to_string(), reply);
    }
    for wrong in ["BGSAVE NOW", "BGSAVE SCHEDULE SCHEDULE"] {
        assert!(client.run(wrong).await.unwrap().to_string().contains("ERR syntax error"), "{wrong}");
    }
    wait::until("the last save is newer", Duration::from_secs(10), || async {
        let mut client = cluster.connect().await;
        let under_way = info_field(&mut client, "INFO persistence", "rdb_bgsave_in_progress").await?;
        let saved = client.run("LASTSAVE").await?.int().unwrap_or(0);
        anyhow::ensure!(under_way == "0" && saved > before, "{under_way}, {saved}");
        anyhow::Ok(())
    })
    .await;
    let shown = info_field(&mut client, "INFO persistence", "rdb_last_save_time").await.unwrap();
    assert!(shown.parse::<i64>().unwrap() > before, "{shown}");
}
