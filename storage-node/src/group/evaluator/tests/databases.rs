//! Tests of whole-database commands: which slots they cover, and when they are refused.

use proto::v1::SlotRanges;

use super::*;

const KEYS: usize = 60;

fn ranges(slots: &SlotSet) -> SlotRanges {
    let bounds = slots.ranges().iter().flat_map(|&(first, last)| [first.into(), last.into()]).collect();
    SlotRanges { bounds }
}

/// Returns the slots of each of three masters.
fn shares() -> [SlotSet; 3] {
    [0, 1, 2].map(|share| SlotSet::share(share, 3))
}

/// The kind of client that sends a command.
#[derive(Clone, Copy)]
enum Client<'a> {
    Plain,
    /// A cluster client of the master of these slots.
    Cluster(&'a SlotSet),
    /// A client of a proxy of format 0.
    Old,
}

/// The way in which a command is sent: alone, in a transaction or from a script.
#[derive(Debug, Clone, Copy)]
enum Via {
    Alone,
    Transaction,
    Script,
}

const ALL_WAYS: [Via; 3] = [Via::Alone, Via::Transaction, Via::Script];

impl Leader {
    async fn filled() -> Self {
        let leader = Self::start().await;
        for key in 0..KEYS {
            let args: &[&str] = &[&format!("key:{key}"), "v", "EX", "1000"];
            leader.write(key as u64 + 1, Id::Set, &args[..if key % 2 == 0 { 4 } else { 2 }]).await;
        }
        leader
    }

    async fn call(&self, client: Client<'_>, via: Via, id: Id, args: &[&str]) -> String {
        let flags = if matches!(client, Client::Plain) { commands::wire::FLAG_ANY_SLOTS } else { 0 };
        let announced = if let Client::Cluster(slots) = client { Some(ranges(slots)) } else { None };
        let name = id.spec().full_name.to_uppercase();
        let script = format!("return redis.call('{name}', unpack(ARGV))");
        let commands = match via {
            Via::Alone => encoded(&[(id, flags, args)]),
            Via::Script => encoded(&[(Id::Eval, flags, &[&[script.as_str(), "0"], args].concat())]),
            Via::Transaction => {
                let mut batch = Vec::new();
                let commands = encoded(&[(id, flags, args)]);
                wire::put_command(&mut batch, Id::Transaction as u16, flags, 0, &[b"", &commands]);
                batch
            }
        };
        let replies = Arc::<ReplyQueue>::default();
        let session = self.replica.shared().node.entropy.next_u64();
        let batch =
            Batch { group: 1, session, seq: 1, commands: commands.into(), announced, ..Batch::default() };
        self.replica.submit(Incoming::new(batch, replies.clone()));
        let text = text(reply(&replies).await);
        match via {
            Via::Transaction => text.strip_prefix("*1\r\n").unwrap_or(&text).to_owned(),
            _ => text,
        }
    }

    async fn count(&self, client: Client<'_>, via: Via) -> usize {
        let size = self.call(client, via, Id::Dbsize, &[]).await;
        size.strip_prefix(':').and_then(|size| size.trim_end().parse().ok()).expect(&size)
    }

    /// Restricts the group to these slots and waits until that is applied.
    async fn restrict(&self, slots: SlotSet) {
        self.replica.set_desired(Desired::sample(2, slots));
        until(|| self.replica.shared().state.lock().applied.slots_version == 2).await;
    }
}

#[tokio::test]
async fn each_master_sees_only_its_own_keys() {
    let leader = Leader::filled().await;
    let shares = shares();
    for via in ALL_WAYS {
        let mut sum = 0;
        for share in &shares {
            let client = Client::Cluster(share);
            let count = leader.count(client, via).await;
            let Some(keys) = leader
                .call(client, via, Id::Keys, &["*"])
                .await
                .strip_prefix(&format!("*{count}\r\n"))
                .map(str::to_owned)
            else {
                panic!("{count} keys")
            };
            let is_here = |key: &str| share.contains(topology::slot_of(key.as_bytes()));
            assert!(keys.lines().filter(|line| line.starts_with("key:")).all(is_here));
            let drawn = leader.call(client, via, Id::Randomkey, &[]).await;
            assert!(is_here(drawn.lines().nth(1).expect("a key")), "{drawn}");
            sum += count;
        }
        assert_eq!(
            (sum, leader.count(Client::Plain, via).await, leader.count(Client::Old, via).await),
            (KEYS, KEYS, KEYS)
        );
    }
    // Flush each master in a different way. SCAN in a script also covers only its master's slots.
    for ((share, via), id) in shares.iter().zip(ALL_WAYS).zip([Id::Flushall, Id::Flushdb, Id::Flushall]) {
        let (mine, all) = (Client::Cluster(share), leader.count(Client::Plain, Via::Alone).await);
        let count = leader.count(mine, Via::Alone).await;
        let scanned = leader.call(mine, Via::Script, Id::Scan, &["0", "COUNT", "1000"]).await;
        assert_eq!(scanned.matches("key:").count(), count);
        assert_eq!(leader.call(mine, via, id, &[]).await, "+OK\r\n", "{via:?}");
        assert_eq!(leader.count(mine, Via::Alone).await, 0);
        assert_eq!(leader.count(Client::Plain, Via::Alone).await, all - count);
    }
}

#[tokio::test]
async fn scripts_and_transactions_refuse_commands_that_span_groups() {
    let leader = Leader::filled().await;
    leader.restrict(SlotSet::share(0, 2)).await;
    let [within, across, _] = &shares();
    let commands: [(Id, &[&str]); 7] = [
        (Id::Dbsize, &[]),
        (Id::Keys, &["*"]),
        (Id::Randomkey, &[]),
        (Id::Scan, &["0"]),
        (Id::Swapdb, &["0", "1"]),
        (Id::Flushdb, &[]),
        (Id::Flushall, &[]),
    ];
    for (id, args) in commands {
        for via in [Via::Script, Via::Transaction] {
            // Real proxies never send SCAN inside a transaction; the group refuses it all the same.
            for client in [Client::Plain, Client::Cluster(across)] {
                let refused = leader.call(client, via, id, args).await;
                let is_clear = ["groups = 1", "hash tag"].iter().all(|words| refused.contains(words));
                assert!(refused.starts_with("-ERR") && is_clear, "{via:?}: {refused}");
            }
        }
    }
    assert_eq!(leader.count(Client::Old, Via::Alone).await, KEYS, "nothing has changed");
    for via in ALL_WAYS {
        assert!(leader.count(Client::Cluster(within), via).await < KEYS);
        assert_eq!(leader.count(Client::Old, via).await, KEYS);
    }
    // A command sent alone is accepted, because the proxy merges the replies of all groups.
    assert_eq!(leader.count(Client::Plain, Via::Alone).await, KEYS);
}

#[tokio::test]
async fn sort_patterns_reach_any_slot_if_the_group_has_all_slots() {
    let leader = Leader::start().await;
    let words: [(Id, &[&str]); 4] = [
        (Id::Rpush, &["list", "1", "2", "3"]),
        (Id::Mset, &["w_1", "3", "w_2", "1", "w_3", "2"]),
        (Id::Mset, &["o_1", "a", "o_2", "b", "o_3", "c"]),
        (Id::Rpush, &["{list}", "1"]),
    ];
    for (session, (id, args)) in (1..).zip(words) {
        leader.write(session, id, args).await;
    }
    let sort = &["list", "BY", "w_*", "GET", "o_*"];
    for via in [Via::Alone, Via::Transaction] {
        let sorted = leader.call(Client::Plain, via, Id::Sort, sort).await;
        assert_eq!(sorted, "*3\r\n$1\r\nb\r\n$1\r\nc\r\n$1\r\na\r\n");
        let refused = leader.call(Client::Cluster(&SlotSet::all()), via, Id::Sort, sort).await;
        assert_eq!(refused, "-ERR BY option of SORT denied in Cluster mode.\r\n");
    }
    let slot = topology::slot_of(b"list").number();
    let part = SlotSet::from_ranges([(slot, slot)]);
    leader.restrict(part).await;
    let refused = leader.call(Client::Plain, Via::Alone, Id::Sort, sort).await;
    assert!(refused.contains("groups = 1") && refused.contains("hash tag"), "{refused}");
}

/// The key counts that a command reads include the earlier writes of its own batch.
#[tokio::test]
async fn key_counts_include_earlier_writes_of_the_batch() {
    let leader = Leader::start().await;
    let slot = topology::slot_of(b"{t}").number().to_string();
    let count: Command<'_> = (Id::CountKeysInSlot, 0, &[&slot]);
    let set = |key: &'static [&'static str]| (Id::Set, 0, key);
    let commands = [
        set(&["{t}1", "v"]),
        count,
        set(&["{t}2", "v"]),
        set(&["x", "v"]),
        count,
        (Id::Del, 0, &["{t}1"]),
        count,
    ];
    let answer = reply(&leader.send(1, 1, &commands)).await;
    let mut replies = &answer.replies[..];
    let texts: Vec<_> = std::iter::from_fn(|| wire::take_bytes(&mut replies).ok()).collect();
    assert_eq!([1, 4, 6].map(|at| texts[at]), [b":1\r\n", b":2\r\n", b":1\r\n"]);
    assert_eq!(leader.read(Id::CountKeysInSlot, &[&slot]).await, ":1\r\n");
}
