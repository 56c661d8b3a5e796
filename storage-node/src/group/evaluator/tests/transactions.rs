//! Tests the rollback of transactions, and what happens to the messages of scripts.

use topology::GroupId;

use super::*;

fn transaction(commands: &[Command<'_>]) -> Vec<u8> {
    let mut transaction = Vec::new();
    wire::put_command(&mut transaction, Id::Transaction as u16, 0, 0, &[b"", &encoded(commands)]);
    transaction
}

/// The writes before the transaction are proposed and settled while it is suspended, or are a part of its batch.
#[tokio::test]
async fn a_transaction_that_does_not_fit_on_the_disk_is_rolled_back_alone() {
    let leader = Leader::start_in_real_time(Options::default()).await;
    let (long, other) = ("x".repeat(2000), "y".repeat(2000));
    leader.replica.shared().node.disk_space.set(128 << 10);
    let before = leader.send(5, 1, &[(Id::Set, 0, &["a", "before"])]);
    let refused = transaction(&[
        (Id::Set, 0, &["a", "1"]),
        (Id::Set, 0, &["b", &other]),
        (Id::Set, 0, &["b", &other]),
        (Id::Set, 0, &["c", "1"]),
        (Id::Eval, 0, &[SLOW_SCRIPT, "0"]),
        (Id::Flushdb, 0, &[]),
        (Id::Set, 0, &["a", "2"]),
        (Id::Setrange, 0, &["d", "100000", "x"]),
        (Id::Bitop, 0, &["NOT", "d", "d"]),
    ]);
    let kept = transaction(&[(Id::Set, 0, &["e", "1"]), (Id::Dbsize, 0, &[])]);
    let batch = leader.submit(6, 1, [encoded(&[(Id::Set, 0, &["b", &long])]), refused, kept].concat());
    assert_eq!(text(reply(&before).await), "+OK\r\n");
    let replies = reply(&batch).await.replies;
    let mut rest = &replies[..];
    let [_, refused, kept] = [(); 3].map(|()| String::from_utf8_lossy(wire::take_bytes(&mut rest).unwrap()));
    assert!(refused.starts_with("-MISCONF "), "{refused}");
    assert_eq!(kept, "*2\r\n+OK\r\n:3\r\n");
    assert_eq!(leader.read(Id::Get, &["a"]).await, "$6\r\nbefore\r\n");
    assert_eq!(leader.read(Id::Get, &["b"]).await, format!("$2000\r\n{long}\r\n"));
    assert_eq!(leader.read(Id::Dbsize, &[]).await, ":3\r\n");
    let digest = scripting::sha1_hex(SLOW_SCRIPT.as_bytes());
    let forgotten = leader.write(7, Id::Evalsha, &[&digest, "0"]).await;
    assert!(forgotten.starts_with("-NOSCRIPT"), "{forgotten}");
}

#[tokio::test]
async fn only_the_messages_of_committed_scripts_get_ordinals() {
    let leader = Leader::start().await;
    let (here, there) = (SlotSet::share(0, 2), SlotSet::share(1, 2));
    let groups = vec![(GroupId(1), here.clone()), (GroupId(2), there)];
    leader.replica.set_desired(Desired::sample(2, here).with(|facts| facts.directory.groups = groups));
    until(|| leader.replica.shared().state.lock().applied.slots_version == 2).await;
    leader.replica.shared().node.disk_space.set(128 << 10);
    // The key `b` is in this group, and the channel `a` in the other.
    let script = "redis.call('PUBLISH', 'a', ARGV[1]) redis.call('SET', 'b', string.rep('x', ARGV[1]))";
    let eval = |offset| encoded(&[(Id::Eval, 0, &[script, "0", offset])]);
    let undone = transaction(&[(Id::Eval, 0, &[script, "0", "2"]), (Id::Eval, 0, &[script, "0", "100000"])]);
    let batch = leader.submit(5, 1, [eval("1"), eval("100000"), undone, eval("3")].concat());
    let published = reply(&batch).await.aside.unwrap().published;
    let ordinals: Vec<_> =
        published.iter().map(|sent| (&sent.payload[..], sent.ordinal.unwrap().number)).collect();
    assert_eq!(ordinals, [(&b"1"[..], 1), (b"3", 2)]);
}
