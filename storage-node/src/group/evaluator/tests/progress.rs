//! Tests what the streams of waiting batches hear from a busy leader.

use super::*;

impl Leader {
    fn send_with_threshold(&self, session: u64, seq: u64, command: Command<'_>) -> Arc<ReplyQueue> {
        let commands = encoded(&[command]).into();
        self.submit_batch(Batch {
            id: 9,
            group: 1,
            session,
            seq,
            commands,
            busy_after_ms: 50,
            ..Batch::default()
        })
    }
}

#[tokio::test]
async fn a_batch_behind_long_commands_hears_that_the_leader_advances() {
    let leader = Leader::start_in_real_time(Options::default()).await;
    leader.write(4, Id::Set, &["long", &"ab".repeat(SLOW_LCS_BYTES / 2)]).await;
    let slow: Command<'_> = (Id::Lcs, 0, &["long", "long", "LEN"]);
    let _busy = leader.send(5, 1, &vec![slow; 100_000]);
    let waiting = leader.send_with_threshold(6, 1, (Id::Incr, 0, &["n"]));
    for _ in 0..2 {
        let notice = any_message(&waiting).await;
        assert_eq!((notice.replies.len(), notice.waiting[0].id), (0, 9));
    }
}

#[tokio::test]
async fn a_long_command_is_named_with_its_time() {
    let leader = Leader::start_in_real_time(Options::default()).await;
    leader.write(4, Id::Set, &["long", &"ab".repeat(SLOW_LCS_BYTES / 2)]).await;
    let commands: [Command<'_>; 2] = [(Id::Incr, 0, &["n"]), (Id::Eval, 0, &[SLOW_SCRIPT, "0"])];
    let times = reply(&leader.send(5, 1, &commands)).await.aside.unwrap().times;
    assert!(times.iter().any(|time| time.command == 1 && time.execution_us > 10_000), "{times:?}");
}

#[tokio::test]
async fn batches_behind_an_endless_script_are_refused_unexecuted_and_a_probe_hears_of_it() {
    let leader = Leader::start_in_real_time(Options::default()).await;
    let script = leader.send_with_threshold(5, 1, (Id::Eval, 0, &["while true do end", "0"]));
    let own = message(&script).await.running.remove(0).own.unwrap();
    assert_eq!((own.batch, own.name), (9, scripting::sha1_hex(b"while true do end")));
    let patient = leader.send(7, 1, &[(Id::Incr, 0, &["n"])]);
    for (seq, id) in [(1, Id::Incr), (0, Id::Get)] {
        let refused = reply(&leader.send_with_threshold(6, seq, (id, 0, &["n"]))).await;
        assert_eq!(refused.refusal(), Refusal::BusyScript);
    }
    let probe = leader.send(0, 0, &[(Id::LibraryStats, 0, &[])]);
    while message(&probe).await.running.iter().all(|running| running.own.is_some()) {}
    assert_eq!(leader.read(Id::StopScript, &["script"]).await, "+OK\r\n");
    assert_eq!(text(reply(&patient).await), ":1\r\n");
    assert_eq!(leader.write(6, Id::Incr, &["n"]).await, ":2\r\n");
}
