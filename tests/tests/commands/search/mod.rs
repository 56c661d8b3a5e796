//! Tests search indexes on real clusters. The logic of queries has its tests in `crates/search`.

mod access;
mod changes;
mod limits;
mod vectors;

use local_cluster::Listener;
use miraft_tests::{
    cluster::{TestCluster, all_masters, one_server, three_groups},
    resp::{Connection, Value, encode, play, run, send_all},
};

/// Starts a server with one group, and one with three. The tags `{a}`, `{b}` and `{c}` are then in different ones.
async fn both_layouts() -> [TestCluster; 2] {
    let three = TestCluster::start_with(|config| three_groups(one_server(config)));
    tokio::join!(TestCluster::start_with(one_server), three).into()
}

/// Returns the words that follow `name` in the reply to FT.INFO.
async fn info(client: &mut Connection, index: &str, name: &str) -> String {
    let reply = client.run(&format!("FT.INFO {index}")).await.unwrap();
    let found = reply.items().chunks(2).find(|pair| pair[0].text() == name);
    found.unwrap_or_else(|| panic!("{reply}"))[1].to_string()
}

async fn fill(client: &mut Connection, count: usize) {
    let line = |at| format!("HSET doc:{at} n {at} kind k{} text word{} v {at:08}", at % 3, at % 10);
    for first in (0..count).step_by(5000) {
        send_all(client, (first..count.min(first + 5000)).map(line)).await;
    }
}

const CREATE: &str = "FT.CREATE idx PREFIX 1 doc: SCHEMA n NUMERIC kind TAG text TEXT v VECTOR FLAT 6 TYPE UINT8 DIM 8 DISTANCE_METRIC L2";

#[tokio::test]
async fn each_command_answers_alike_on_one_group_and_on_three() {
    for cluster in both_layouts().await {
        let mut client = cluster.connect().await;
        fill(&mut client, 30).await;
        play(
            &mut client,
            &format!(
                "FT.INFO idx => -Unknown index name
                 {CREATE} => OK
                 {CREATE} => -Index already exists
                 FT.SEARCH idx @kind:{{k1}}@n:[4] RETURN 2 n text => [1 doc:4 [n 4 text word4]]
                 FT.SEARCH idx word3 NOCONTENT SORTBY n DESC LIMIT 1 2 => [3 doc:13 doc:3]
                 FT.SEARCH idx @kind:{{ => -Syntax error at offset 7 near the end: expected }}
                 FT.SEARCH idx * HIGHLIGHT => -ERR HIGHLIGHT is not supported
                 FT.AGGREGATE idx * GROUPBY 1 @kind REDUCE SUM 1 @n AS sum SORTBY 2 @sum DESC MAX 2 => [3 [kind k2 sum 155] [kind k1 sum 145]]
                 FT.TAGVALS idx kind => [k0 k1 k2]
                 FT.ALIASADD current idx => OK
                 FT.ALIASLIST idx => [current]
                 HSET doc:7 extra x n seven => 1
                 FT.SEARCH current * LIMIT 0 0 => [29]
                 HSET doc:7 n 7 => 0
                 FT.ALTER idx SCHEMA ADD extra TAG => OK
                 FT.SEARCH current @extra:{{x}} NOCONTENT => [1 doc:7]
                 FT.CREATE json ON JSON PREFIX 1 json: SCHEMA $.tags[*] AS tag TAG => OK
                 JSON.SET json:1 $ {{\"tags\":[\"a\"]}} => OK
                 JSON.ARRAPPEND json:1 $.tags \"b\" => [2]
                 FT.ALIASUPDATE current json => OK
                 FT.SEARCH current @tag:{{b}} => [1 json:1 [$ {{\"tags\":[\"a\",\"b\"]}}]]
                 FT._LIST => [idx json]
                 FT.DROPINDEX json => OK
                 FT.ALIASDEL current => -Alias does not exist
                 SELECT 1 => OK
                 FT._LIST => []
                 {CREATE} => -Cannot create index on db != 0
                 FLUSHDB => OK
                 SELECT 0 => OK"
            ),
        )
        .await;
        assert_eq!(info(&mut client, "idx", "num_docs").await, "30");
        let nearest = [
            "FT.SEARCH",
            "idx",
            "@kind:{k0}=>[KNN 1 @v $v]",
            "NOCONTENT",
            "PARAMS",
            "2",
            "v",
            "00000021",
            "DIALECT",
            "2",
        ];
        assert_eq!(client.call(nearest).await.unwrap().to_string(), "[1 doc:21]");
        let hybrid =
            run(&mut client, "FT.HYBRID idx SEARCH word1 VSIM @v $v LIMIT 0 1 PARAMS 2 v 00000021").await;
        assert!(hybrid.contains("results [[__key doc:"), "{hybrid}");
        client.run("HELLO 3").await.unwrap();
        assert!(
            run(&mut client, "FT.SEARCH idx @n:[5] RETURN 1 n").await.contains("id doc:5 extra_attributes")
        );
        play(&mut client, "FT.DROPINDEX idx DD => OK\n KEYS * => [json:1]").await;
    }
}

#[tokio::test]
async fn a_page_of_an_aggregation_is_sorted_first_and_without_regard_to_case() {
    for cluster in both_layouts().await {
        play(
            &mut cluster.connect().await,
            "FT.CREATE towns SCHEMA town TAG SORTABLE => OK
             HSET {a}1 town Oslo => 1
             HSET {b}2 town bern => 1
             HSET {c}3 town OSLO => 1
             HSET {a}4 town Lima => 1
             FT.AGGREGATE towns * LIMIT 0 2 SORTBY 1 @town => [4 [town bern] [town lima]]
             FT.AGGREGATE towns * LIMIT 0 2 SORTBY 1 @town LOAD * => [4 [town bern] [town Lima]]
             FT.AGGREGATE towns * GROUPBY 1 @town REDUCE COUNT 0 AS n LIMIT 0 1 SORTBY 2 @n DESC => [3 [town oslo n 2]]",
        )
        .await;
    }
}

#[tokio::test]
async fn text_has_the_same_scores_on_one_group_and_on_three() {
    let mut replies = Vec::new();
    for cluster in both_layouts().await {
        let mut client = cluster.connect().await;
        play(&mut client, &format!("{CREATE} => OK")).await;
        // Each text has another length, so no two scores are equal.
        let text = |at: usize| format!("common,word{}{}", at % 7, ",filler".repeat(at));
        send_all(&mut client, (0..40).map(|at| format!("HSET doc:{at} n {at} text {} v {at:08}", text(at))))
            .await;
        let mut shown = Vec::new();
        for query in [
            "FT.SEARCH idx common,word3 WITHSCORES NOCONTENT",
            "FT.SEARCH idx word*@n:[5] WITHSCORES NOCONTENT SCORER TFIDF",
            "FT.SEARCH idx %word1%|filler WITHSCORES NOCONTENT",
            "FT.AGGREGATE idx word2 ADDSCORES SORTBY 2 @__score DESC",
        ] {
            let alone = run(&mut client, query).await;
            play(&mut client, &format!("MULTI => OK\n {query} => QUEUED\n EXEC => [{alone}]")).await;
            assert!(!alone.starts_with(['-']) && !alone.starts_with("[0"), "{query}: {alone}");
            shown.push(alone);
        }
        replies.push(shown);
    }
    assert_eq!(replies[0], replies[1]);
}

#[tokio::test]
async fn equal_matches_keep_the_order_of_a_transaction_or_script_over_groups() {
    let script = "for at = 60, 119 do redis.call('hset', 'doc:' .. at, 'kind', 'same') end";
    for cluster in both_layouts().await {
        let mut client = cluster.connect().await;
        play(&mut client, &format!("{CREATE} => OK\n MULTI => OK")).await;
        send_all(&mut client, (0..60).map(|at| format!("HSET doc:{at} kind same"))).await;
        let mut expect_in_order = async |command: &[&str], count: usize| {
            assert!(client.call(command).await.unwrap().error().is_none());
            let keys = Vec::from_iter((0..count).map(|at| format!("doc:{at}"))).join(" ");
            let found = run(&mut client, "FT.SEARCH idx @kind:{same} NOCONTENT LIMIT 0 200").await;
            assert_eq!(found, format!("[{count} {keys}]"));
        };
        expect_in_order(&["EXEC"], 60).await;
        expect_in_order(&["EVAL", script, "0"], 120).await;
    }
}

#[tokio::test]
async fn a_cursor_returns_each_row_once_and_can_be_closed() {
    let cluster = TestCluster::start_with(|config| three_groups(one_server(config))).await;
    let (mut client, mut other) = (cluster.connect().await, cluster.connect().await);
    send_all(&mut client, [CREATE.to_owned()]).await;
    fill(&mut client, 25).await;
    let open = "FT.AGGREGATE idx * SORTBY 1 @n MAX 99 WITHCURSOR COUNT 10";
    let (mut page, mut numbers) = (client.run(open).await.unwrap(), Vec::new());
    loop {
        numbers.extend(page.items()[0].items()[1..].iter().map(|row| row.items()[1].text()));
        match page.items()[1].int().unwrap() {
            0 => break,
            id => page = other.run(&format!("FT.CURSOR READ idx {id} COUNT 4")).await.unwrap(),
        }
    }
    assert_eq!(numbers, Vec::from_iter((0..25).map(|number| number.to_string())));
    let id = client.run(open).await.unwrap().items()[1].int().unwrap();
    assert!(run(&mut client, "INFO search").await.contains("search_global_total_user:1"));
    play(
        &mut client,
        &format!("FT.CURSOR DEL idx {id} => OK\n FT.CURSOR READ idx {id} => -Cursor not found"),
    )
    .await;
}

#[tokio::test]
async fn scripts_and_transactions_search_at_one_instant_and_see_their_own_writes() {
    for cluster in both_layouts().await {
        let mut client = cluster.connect().await;
        let mut transaction = async |lines: &[&str]| {
            let lines = [&["MULTI"], lines, &["EXEC"]].concat();
            let commands = Vec::from_iter(lines.iter().map(|line| encode(line.split(' '))));
            client.pipeline(&commands).await.unwrap().pop().unwrap().to_string()
        };
        let all = "FT.SEARCH idx * NOCONTENT SORTBY n";
        let replies = transaction(&[
            "FLUSHALL",
            "HSET doc:{a} n 1",
            CREATE,
            "HSET doc:{b} n 2",
            "HSET doc:{c} n 3",
            all,
        ])
        .await;
        assert_eq!(replies, "[OK 1 OK 1 1 [3 doc:{a} doc:{b} doc:{c}]]");
        let sum = "FT.AGGREGATE idx * GROUPBY 0 REDUCE SUM 1 @n AS sum";
        let replies = transaction(&[
            sum,
            "HSET doc:{a} n 9",
            "EXPIRE doc:{b} 900",
            "DEL doc:{c}",
            all,
            sum,
            "FT.SEARCH idx (",
        ])
        .await;
        let expected = "[[1 [sum 6]] 0 1 1 [2 doc:{b} doc:{a}] [1 [sum 11]] -Syntax error at offset 1";
        assert!(replies.starts_with(expected), "{replies}");

        // One command changes more keys than it indexes itself.
        let many = |part: &str| String::from_iter((0..600).map(|at| format!(" json:{at}{part}")));
        let replies = transaction(&["FT.CREATE json ON JSON SCHEMA $.n AS n NUMERIC"]).await;
        assert_eq!(replies, "[OK]");
        for (write, count) in
            [(format!("JSON.MSET{}", many(" $ {\"n\":1}")), 600), (format!("DEL{}", many("")), 0)]
        {
            let replies = transaction(&[&write, "FT.SEARCH json @n:[1] LIMIT 0 0"]).await;
            assert!(replies.ends_with(&format!(" [{count}]]")), "{replies}");
        }
        assert_eq!(transaction(&["FT.DROPINDEX json"]).await, "[OK]");

        let count = "redis.call('FT.SEARCH', 'idx', '@n:[5 5]', 'LIMIT', 0, 0)[1]";
        let script = format!(
            "for at = 1, 300 do redis.call('HSET', 'doc:' .. at, 'n', 5) end
             redis.pcall('FT.SEARCH', 'idx', '(') local counts = {{{count}}}
             for at = 1, 20 do redis.call('DEL', 'doc:' .. at) counts[2] = {count} end return counts"
        );
        assert_eq!(client.call(["EVAL", &script, "0"]).await.unwrap().to_string(), "[300 280]");
        assert_eq!(info(&mut client, "idx", "num_docs").await, "282");
        play(
            &mut client,
            "EVAL redis.call('FT.DROPINDEX','idx','DD')return(redis.call('DBSIZE')) 0 => 0\n FT._LIST => []",
        )
        .await;
    }
}

#[tokio::test]
async fn a_flush_of_database_0_drops_the_indexes_on_every_listener_and_under_both_promises() {
    let cluster = TestCluster::start_with(|config| all_masters(three_groups(config))).await;
    let mut client = cluster.connect().await;
    let mut fast = cluster.connect().await;
    play(&mut fast, "CLIENT ACROSS-GROUPS fast => OK").await;
    let mut master = Connection::open(&cluster.proxy_address(2, Listener::Cluster)).await.unwrap();
    master.run("CLUSTER SLOTS").await.unwrap();
    let mut strict = cluster.connect().await;
    for flusher in [&mut strict, &mut fast, &mut master] {
        for flush in [&["FLUSHALL"][..], &["FLUSHDB"], &["MULTI", "FLUSHDB", "EXEC"]] {
            send_all(flusher, [CREATE.to_owned()]).await;
            fill(&mut client, 30).await;
            play(flusher, "FLUSHALL NOW => -ERR syntax error\n FT.SEARCH idx * LIMIT 0 0 => [30]").await;
            let commands = Vec::from_iter(flush.iter().chain(&["FT._LIST"]).map(|word| encode([word])));
            let replies = flusher.pipeline(&commands).await.unwrap();
            assert!(replies.iter().all(|reply| reply.first_error().is_none()), "{replies:?}");
            assert_eq!(replies.last().map(Value::to_string).unwrap(), "[]", "{flush:?}");
        }
    }
}

#[tokio::test]
async fn the_example_of_the_manual_runs() {
    let cluster = TestCluster::start_with(one_server).await;
    let page = test_kit::repository_text("docs/search.md");
    let (host, port) =
        cluster.plain().rsplit_once(':').map(|(host, port)| (host.to_owned(), port.to_owned())).unwrap();
    for step in page.split("```").skip(1).step_by(2).flat_map(|block| block.split("\n> ").skip(1)) {
        let (command, expected) = step.split_once('\n').unwrap();
        let quoted = command.split('"').enumerate();
        let words =
            quoted.flat_map(
                |(at, piece)| if at % 2 == 1 { vec![piece] } else { piece.split_whitespace().collect() },
            );
        let mut cli = tokio::process::Command::from(test_kit::tool("redis-cli"));
        let output = cli.args(["--no-raw", "-h", &host, "-p", &port]).args(words).output().await.unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), expected.trim(), "{command}");
    }
}

#[tokio::test]
async fn each_form_of_a_drop_with_keys_waits_until_the_index_is_built() {
    let cluster = TestCluster::start_with(one_server).await;
    let mut client = cluster.connect().await;
    for command in ["FT.DROPINDEX", "FT._DROPINDEXIFX"] {
        send_all(&mut client, (0..3000).map(|at| format!("HSET doc:{at} n {at}"))).await;
        play(
            &mut client,
            &format!("FT.CREATE idx SCHEMA n NUMERIC => OK\n {command} idx DD => OK\n DBSIZE => 0"),
        )
        .await;
    }
    play(&mut client, "FT._DROPINDEXIFX idx DD => OK").await;
}

#[tokio::test]
async fn the_change_stream_has_the_definitions_and_the_deleted_keys() {
    let cluster = TestCluster::start_with(|config| three_groups(one_server(config))).await;
    let mut client = cluster.connect().await;
    fill(&mut client, 1).await;
    send_all(&mut client, ["MIRAFT.CHANGES ON".to_owned()]).await;
    let mut cursor = run(&mut client, "MIRAFT.CHANGES CURSOR").await;
    send_all(&mut client, ["FT.CREATE idx SCHEMA n NUMERIC", "FT.DROPINDEX idx DD"].map(str::to_owned)).await;
    let mut changes = String::new();
    // A reply may end after the changes of any group.
    while let [stream] =
        client.run(&format!("XREAD STREAMS __miraft__:changes {cursor}")).await.unwrap().items()
    {
        changes += &stream.to_string();
        cursor = stream.items()[1].items().last().unwrap().items()[0].text();
    }
    let words = Vec::from_iter(
        changes.split([' ', '[', ']']).filter(|word| word.starts_with("FT.") || word.starts_with('D')),
    );
    assert_eq!(words, ["FT.CREATE", "DEL", "FT.DROPINDEX"], "{changes}");
}
