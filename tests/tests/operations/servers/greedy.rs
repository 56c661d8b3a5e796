//! Sends short commands that ask for much memory to a server that has little, and watches its peak.

use std::fs;

use commands::{
    Spec,
    doc::{Arg, ArgType, Group},
};
use miraft_tests::{
    hosts::Hosts,
    memory_limit::MemoryLimit,
    resp::{Connection, Value, encode, next, play},
    rng::Rng,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// The number of times that an argument is repeated, and the length of a long element. Their product is 600 MB.
const REPEATS: usize = 3000;
const LONG: usize = 200_000;

struct Server {
    hosts: Hosts,
    client: Connection,
    _limit: MemoryLimit,
}

impl Server {
    /// Starts a server in 512 MiB, with this `command_memory_bytes`.
    async fn start(command_bytes: &str) -> Option<Self> {
        Self::start_with("MIRAFT_STORAGE_COMMAND_MEMORY_BYTES", command_bytes).await
    }

    /// Starts a server in 512 MiB that waits for its commands as long as a test does.
    async fn start_patient() -> Option<Self> {
        Self::start_with("MIRAFT_PROXY_DEADLINE_MS", &test_kit::TIMEOUT.as_millis().to_string()).await
    }

    async fn start_with(variable: &str, value: &str) -> Option<Self> {
        let Some(limit) = MemoryLimit::new(512 << 20) else {
            test_kit::skip("cannot create a control group");
            return None;
        };
        let mut hosts = Hosts::new(1);
        let command = limit.around(hosts.server(1).env(variable, value));
        hosts.spawn(1, command);
        Some(Self { client: hosts.client(1).await, hosts, _limit: limit })
    }

    fn peak_mebibytes(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.hosts.pid(1))).unwrap();
        let peak = status.split_once("VmHWM:").unwrap().1.split_whitespace().next().unwrap();
        peak.parse::<u64>().unwrap() >> 10
    }

    /// Sends a pipeline of commands in the form of [`expand`]. Returns the last reply and the growth of memory in MiB.
    async fn send(&mut self, commands: &[&str]) -> (Value, u64) {
        // This sets the peak back to the present size.
        fs::write(format!("/proc/{}/clear_refs", self.hosts.pid(1)), "5").unwrap();
        let before = self.peak_mebibytes();
        let replies =
            self.client.pipeline(&commands.iter().map(|words| expand(words)).collect::<Vec<_>>()).await;
        let mut replies = replies.unwrap_or_else(|error| panic!("{:.200}: {error}", commands.join("; ")));
        (replies.pop().unwrap(), self.peak_mebibytes().saturating_sub(before))
    }
}

/// Encodes a command. `<text>N` stands for N times the text, and `~` for a blank inside an argument.
fn expand(words: &str) -> Vec<u8> {
    let mut pieces = words.split('<');
    let mut whole = pieces.next().unwrap().to_owned();
    for (text, rest) in pieces.map(|piece| piece.split_once('>').unwrap()) {
        let (count, rest) = rest.split_at(rest.find(|it: char| !it.is_ascii_digit()).unwrap_or(rest.len()));
        whole.extend([&text.repeat(count.parse().unwrap()), rest]);
    }
    encode(whole.split(' ').filter(|word| !word.is_empty()).map(|word| word.replace('~', " ")))
}

/// Returns the commands that store a value with long elements at `k`, of the type that a command works on.
fn fixture(spec: &Spec) -> Vec<String> {
    let commands: &[&str] = match spec.doc.group {
        Group::Hash => &["HSET k 1 @ @ 1"],
        Group::List | Group::Generic => &["RPUSH k @ @ <1 >200"],
        Group::Set => &["SADD k @ 1"],
        Group::SortedSet | Group::Geo => &["GEOADD k 1 1 @ 1 1 1"],
        Group::Stream => &["XADD k 1 1 @", "XGROUP CREATE k 1 0", "XREADGROUP GROUP 1 @ STREAMS k >"],
        Group::VectorSet => &["VADD k VALUES 1 1 1 SETATTR @", "VADD k VALUES 1 1 @"],
        _ if spec.full_name.starts_with("json.") => &[r#"JSON.SET k $ [["@"],<[],{},"",>1000true]"#],
        _ if spec.full_name.starts_with("bf.") => &["BF.RESERVE k 0.01 100000000"],
        _ if spec.full_name.starts_with("ar") => &["ARSET k 0 @ @"],
        _ if spec.full_name.starts_with("pf") => &["PFADD k 1"],
        _ => &["SET k @"],
    };
    ["FLUSHALL"].iter().chain(commands).map(|words| words.replace('@', &format!("<x>{LONG}"))).collect()
}

/// Returns random words for the documented arguments of a command, in the form of [`expand`].
fn arguments(args: &[Arg], is_repeated: bool, rng: &mut Rng) -> String {
    let mut words = String::new();
    for arg in args {
        if arg.optional && rng.one_in(2) {
            continue;
        }
        let repeats = arg.multiple && !is_repeated;
        let is_short = repeats || is_repeated || rng.one_in(2);
        let value = match arg.kind {
            ArgType::Key => "k".to_owned(),
            ArgType::PureToken => String::new(),
            ArgType::OneOf => {
                arguments(std::slice::from_ref(rng.pick(arg.args)), repeats || is_repeated, rng)
            }
            ArgType::Block => arguments(arg.args, repeats || is_repeated, rng),
            ArgType::Pattern => (*rng.pick(&["*", "#"])).to_owned(),
            _ if arg.name.starts_with("num") => REPEATS.to_string(),
            _ if arg.name.contains("path") && is_short => (*rng.pick(&["$", "$[*]", "$..*"])).to_owned(),
            _ if arg.name.contains("path") => format!("$[0<,0>{REPEATS}]"),
            _ if is_short => (*rng.pick(&["0", "1", "1"])).to_owned(),
            ArgType::String if rng.one_in(2) => format!("\"<x>{LONG}\""),
            _ => (*rng.pick(&["-1", "-5000", "-900000", "900000", "400000000", "4000000000"])).to_owned(),
        };
        let token = arg.token.unwrap_or_default();
        words += &match (repeats, arg.multiple_token) {
            (false, _) => format!("{token} {value} "),
            (true, false) => format!("{token} <{value} >{REPEATS} "),
            (true, true) => format!("<{token} {value} >{REPEATS} "),
        };
    }
    words
}

#[tokio::test]
async fn no_command_of_the_table_takes_much_more_than_its_memory() {
    let Some(mut server) = Server::start("8MiB").await else { return };
    let (mut greedy, mut refused) = (Vec::new(), std::collections::BTreeSet::new());
    for spec in commands::table::all().filter(|spec| spec.handler().is_some() && !spec.keys.is_empty()) {
        let (mut rng, name) = (Rng::new(0, spec.full_name), spec.full_name.replace('|', " "));
        let variants = (0..test_kit::by_tier(12, 300))
            .map(|_| format!("{name} {}", arguments(spec.doc.args, false, &mut rng)));
        for (at, command) in variants.collect::<std::collections::BTreeSet<_>>().iter().enumerate() {
            if at == 0 || spec.is_write() {
                let (stored, _) =
                    server.send(&fixture(spec).iter().map(String::as_str).collect::<Vec<_>>()).await;
                assert_eq!(stored.error(), None);
            }
            // In a transaction, a blocking command does not wait.
            let sent =
                if spec.timeout.is_some() { &["MULTI", command, "EXEC"][..] } else { &[command.as_str()] };
            let (reply, grown) = server.send(sent).await;
            assert!(
                !reply
                    .error()
                    .is_some_and(|error| error.starts_with("UNKNOWN") || error.starts_with("BUSY ")),
                "it takes too long: {command}"
            );
            refused.extend(
                reply
                    .error()
                    .filter(|error| error.contains("`command_memory_bytes`"))
                    .map(|_| spec.full_name),
            );
            greedy.extend((grown > 64).then(|| format!("{grown} MiB: {command}")));
        }
    }
    assert!(greedy.is_empty(), "{greedy:#?}");
    assert!(refused.len() >= 15, "few commands have met the limit: {refused:?}");
}

#[tokio::test]
async fn a_command_past_the_budget_is_refused_with_the_name_of_the_limit() {
    let Some(mut server) = Server::start("0").await else { return };
    let cases = [
        "SADD k <x>1000; SRANDMEMBER k -900000",
        "HSET k f <x>100000; HRANDFIELD k -9000 WITHVALUES",
        r#"JSON.SET k $ [<{"x":1},>2500000true]"#,
        r#"JSON.SET k $ [<1,>2000true]; JSON.SET k $[*] "<x>200000""#,
        "JSON.SET k $ [<1,>2000true]; JSON.GET k INDENT <x>200000 $",
        "ARSET k 0 <x>500000; ARMGET k <0 >1500",
        "MSET a <a>11000 b <b>11000; LCS a b",
        "SADD k <x>1000; EVAL return~redis.call('srandmember','k',-900000) 0",
        "EVAL local~x=('x'):rep(1e6)~redis.call('rpush','k'<,x>200) 0",
        "EVAL local~x=('x'):rep(1e5)~for~n=1,9000~do~redis.call('set',n,x)~end 0",
        &format!("SET k <x>10000000; MULTI; {}; EXEC", ["GET k"; 100].join("; ")),
    ];
    for case in cases {
        let (reply, _) = server.send(&case.split("; ").collect::<Vec<_>>()).await;
        let errors = reply.items().iter().chain([&reply]).filter_map(Value::error).collect::<String>();
        assert!(errors.contains("`command_memory_bytes`"), "{case:.99}: {errors:.200}");
        play(&mut server.client, "FLUSHALL => OK").await;
    }
}

#[tokio::test]
async fn the_copies_of_a_transaction_may_exceed_the_budget() {
    let Some(mut server) = Server::start_patient().await else { return };
    let copies = Vec::from_iter((0..20).map(|number| format!("COPY k {number}")));
    let case = format!("SET k <x>10000000; MULTI; {}; EXEC", copies.join("; "));
    let (reply, _) = server.send(&Vec::from_iter(case.split("; "))).await;
    assert_eq!((reply.error(), reply.items().len()), (None, 20));
    assert_eq!(reply.items().iter().find_map(Value::error), None);
}

#[tokio::test]
async fn many_items_fit_into_a_large_bloom_filter() {
    let Some(mut server) = Server::start("64MiB").await else { return };
    let items: String = (0..10_000).map(|item| format!(" {item}")).collect();
    let (reply, _) = server.send(&["BF.RESERVE k 0.01 100000000", &format!("BF.MADD k{items}")]).await;
    assert_eq!(reply.error(), None);
    assert_eq!(server.send(&["BF.CARD k"]).await.0.int(), Some(10_000));
}

#[tokio::test]
async fn compiling_stays_within_the_budget() {
    let Some(mut server) = Server::start_patient().await else { return };
    for command in
        ["SCRIPT LOAD return{<{1,2},>1390000}", "FUNCTION LOAD #!lua~name=large\nreturn{<{1,2},>1390000}"]
    {
        let (reply, grown) = server.send(&[command]).await;
        assert!(reply.error().is_some_and(|error| error.contains("memory budget")), "{command}: {reply}");
        assert!(grown < 480, "{command}: {grown} MiB");
    }
    // This takes more than the share of one command.
    assert_eq!(server.send(&["EVAL return#{<{1,2},>180000} 0"]).await.0.int(), Some(180_000));
}

#[tokio::test]
async fn a_long_message_reaches_800_subscribers() {
    let Some(mut server) = Server::start_patient().await else { return };
    let mut subscribers = Vec::new();
    for number in 0..800 {
        let mut subscriber = TcpStream::connect(server.hosts.plain(1)).await.unwrap();
        let subscribe = match number % 3 {
            0 => "SUBSCRIBE news".to_owned(),
            1 => "SSUBSCRIBE news".to_owned(),
            _ => format!("PSUBSCRIBE new[s{number}]"),
        };
        for command in [format!("HELLO {}", 2 + number % 2), subscribe] {
            subscriber.write_all(&expand(&command)).await.unwrap();
            assert_eq!(next(&mut subscriber, &mut Default::default()).await.unwrap().error(), None);
        }
        subscribers.push(subscriber);
    }
    let before = server.peak_mebibytes();
    server.send(&["PUBLISH news <x>1000000", "SPUBLISH news <x>1000000"]).await;
    // All subscribers read a tenth in turn, so that all sockets are full at once.
    let mut part = vec![0; 100_000];
    let expected = vec![b'x'; part.len()];
    for round in 0..10 {
        for subscriber in &mut subscribers {
            let read = subscriber.read_exact(&mut part).await;
            read.unwrap_or_else(|error| panic!("{error} in round {round}\n{}", server.hosts.logs()));
            assert!(round == 0 || part == expected);
        }
    }
    for subscriber in &mut subscribers {
        let mut rest = Vec::new();
        while !rest.ends_with(b"x\r\n") {
            assert_ne!(subscriber.read_buf(&mut rest).await.unwrap(), 0);
        }
    }
    assert_eq!(server.client.run("CLIENT LIST TYPE pubsub").await.unwrap().text().lines().count(), 800);
    let grown = server.peak_mebibytes().saturating_sub(before);
    assert!(grown < 64, "{grown} MiB");
}
