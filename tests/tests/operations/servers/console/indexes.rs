//! The figures of search indexes.

use miraft_tests::{hosts::Hosts, resp::send_all};

use super::{address, get, view_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_index_is_shown_with_the_sums_of_all_groups() {
    let mut hosts = Hosts::new(1);
    let mut server = hosts.server(1);
    server
        .args(["--http-listen", &address(&hosts, 1)])
        .env("MIRAFT_META_GROUPS", "3")
        .env("MIRAFT_STORAGE_SHORT_WORK", "512");
    hosts.spawn(1, server);
    let mut client = hosts.client(1).await;
    send_all(&mut client, (0..3000).map(|at| format!("HSET doc:{at} n {at}"))).await;
    let commands = [
        "HSET doc:bad n x",
        "FT.CREATE <i>dx SCHEMA n NUMERIC",
        "FT.AGGREGATE <i>dx * GROUPBY 0 REDUCE MAX 1 @n",
    ];
    send_all(&mut client, commands.map(str::to_owned)).await;
    view_until(&hosts, 1, ("keys", &[]), |keys| {
        let figure = |name: &str| keys["indexes"][0][name].as_u64().unwrap_or(0);
        ["documents", "failures", "built_percent"].map(figure) == [3000, 1, 100]
            && figure("long_queries") * figure("bytes") > 0
    })
    .await;
    let page = get(&hosts, 1, "/keys", &[]).await.body;
    assert!(
        page.contains("Search indexes") && page.contains("dx</code>") && !page.contains("<i>dx"),
        "{page}"
    );
}
