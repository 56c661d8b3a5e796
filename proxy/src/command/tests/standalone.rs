//! Tests the commands that administer a standalone Redis, which do nothing here or are refused.

use super::*;

/// Checks that each of the commands gets the `expected` reply on a listener.
fn check(listener: ListenerKind, commands: &[&str], expected: &str) {
    with_worker(Options::default(), async |fixture| {
        let mut client = fixture.connect(listener);
        for command in commands {
            client.ask(command, &format!("{expected}\r\n")).await;
        }
    });
}

#[test]
fn hyperloglogs_pass_their_test() {
    check(ListenerKind::Plain, &["PFSELFTEST"], "+OK");
}

#[test]
fn a_rewrite_of_the_log_succeeds_at_once() {
    check(ListenerKind::Plain, &["BGREWRITEAOF"], "+Background append only file rewriting started");
}

#[test]
fn replicaof_no_one_succeeds_on_the_plain_listener() {
    check(ListenerKind::Plain, &["REPLICAOF no one", "SLAVEOF NO ONE"], "+OK");
    check(ListenerKind::Cluster, &["REPLICAOF no one"], "-ERR REPLICAOF not allowed in cluster mode.");
    check(ListenerKind::Cluster, &["SLAVEOF NO ONE"], "-ERR SLAVEOF not allowed in cluster mode.");
    check(
        ListenerKind::Plain,
        &["REPLICAOF 127.0.0.1 6379"],
        "-ERR this proxy may not connect to other servers: set its option `spool_dir` to a directory with room for the origin's data",
    );
}

#[test]
fn lolwut_reads_the_numbers_of_old_drawings() {
    let right =
        ["LOLWUT", "LOLWUT foo", "LOLWUT VERSION", "LOLWUT VERSION 7 foo", "LOLWUT VERSION 6 1 2 foo"];
    with_worker(Options::default(), async |fixture| {
        let mut client = fixture.connect(ListenerKind::Plain);
        client.send("HELLO 3\r\n").await;
        client.until("*0\r\n").await;
        for command in right {
            client.ask(command, "=21\r\ntxt:Redis ver. 8.8.0\n\r\n").await;
        }
    });
    let wrong = ["LOLWUT VERSION x", "LOLWUT VERSION 5 foo", "LOLWUT version 5 1 2 foo"];
    check(ListenerKind::Plain, &wrong, "-ERR value is not an integer or out of range");
}

#[test]
fn shutdown_is_refused_after_its_words_were_read() {
    let wrong = ["SHUTDOWN LATER", "SHUTDOWN SAVE NOSAVE", "SHUTDOWN ABORT NOW"];
    check(ListenerKind::Plain, &wrong, "-ERR syntax error");
    check(ListenerKind::Plain, &["SHUTDOWN ABORT"], "-ERR No shutdown in progress.");
    let refusal = "-ERR SHUTDOWN is not available: whoever started this process stops it";
    check(ListenerKind::Plain, &["SHUTDOWN NOSAVE NOW FORCE"], refusal);
}

#[test]
fn a_sentinel_answers_once_the_election_after_a_death_is_over() {
    with_worker(Options::default(), async |fixture| {
        let (contacts, group) = (&fixture.worker.shared.contacts, topology::GroupId(1));
        let mut client = fixture.connect(ListenerKind::Plain);
        contacts.set(group, crate::transport::Contact::Broken { leader: topology::StoreId(1) });
        client.send("SENTINEL GET-MASTER-ADDR-BY-NAME other\r\n").await;
        settle().await;
        assert_eq!(
            fixture.worker.shared.clients.all()[0].buffers.pending.load(std::sync::atomic::Ordering::Relaxed),
            1
        );
        contacts.set(group, crate::transport::Contact::Silent);
        client.expect("*-1\r\n").await;
    });
}
