//! Runs random command sequences on the in-memory store and on a real redis-server and compares the replies.

use std::cell::RefCell;

use commands::Reach;
use proptest::prelude::*;
use resp::Reply;

use super::server::Server;
use super::shard::Shard;
use super::text::show;

/// Returns a proptest configuration that runs this tier's share of `cases` cases, or as many as `PROPTEST_CASES` says.
pub fn at_least(cases: u32) -> ProptestConfig {
    let cases = test_kit::cases(ProptestConfig::default().cases.max(cases));
    ProptestConfig { cases, failure_persistence: None, ..Default::default() }
}

pub fn argv(words: &[impl AsRef<str>]) -> Vec<&[u8]> {
    words.iter().map(|word| word.as_ref().as_bytes()).collect()
}

/// Compares at least `cases` random sequences of up to `steps` commands with a real Redis. After each
/// sequence, the `watched` keys must hold the same strings on both sides.
pub fn compare(
    command: impl Strategy<Value = Vec<Vec<u8>>>,
    cases: u32,
    steps: usize,
    watched: &'static [&'static str],
) {
    let Some(server) = Server::start_recent() else { return };
    let server = RefCell::new(server);
    proptest!(at_least(cases), |(commands in prop::collection::vec(command, 1..steps))| {
        let mut server = server.borrow_mut();
        server.run(&[b"FLUSHALL"]);
        let mut shard = Shard::default();
        // Allow access to all keys, as for a client of the plain listener.
        shard.cx.reach = Reach::All;
        for argv in &commands {
            let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
            shard.cx.now_ms = server.now_ms();
            let ours = show(&shard.run(&argv));
            // Skip commands that fail with CROSSSLOT, which a standalone Redis would execute.
            if ours.starts_with("-CROSSSLOT") {
                continue;
            }
            let theirs = show(&server.run(&argv));
            if !(ours.starts_with("-INVALIDOBJ") && ends_inside_an_opcode(&mut shard, argv[1])) {
                prop_assert_eq!(&ours, &theirs, "{}", script(&commands));
            }
            // Redis keeps the changes that it made before it detected the corruption, so delete the key on
            // both sides.
            if ours.starts_with("-INVALIDOBJ") {
                shard.run(&[b"DEL", argv[1]]);
                server.run(&[b"DEL", argv[1]]);
            }
        }
        for key in watched {
            let get: [&[u8]; 2] = [b"GET", key.as_bytes()];
            let (ours, theirs) = (shard.run(&get), server.run(&get));
            if let (Reply::Bulk(ours), Reply::Bulk(theirs)) = (&ours, &theirs) {
                let differs = ours.iter().zip(theirs).position(|(our, their)| our != their);
                prop_assert_eq!(differs, None, "{} differs: {}", key, script(&commands));
            }
            prop_assert_eq!(show(&ours), show(&theirs), "{}", script(&commands));
        }
        shard.check_invariants();
    });
}

/// Returns true if `key` holds a sparse HyperLogLog that ends in the middle of an XZERO opcode. Redis then
/// reads past the end of the value, so its reply is unpredictable.
fn ends_inside_an_opcode(shard: &mut Shard, key: &[u8]) -> bool {
    const HEADER_BYTES: usize = 16;
    let Reply::Bulk(value) = shard.run(&[b"GET", key]) else { return false };
    let is_xzero = |opcode: &u8| opcode & 0xC0 == 0x40;
    let mut opcodes = value.iter().skip(HEADER_BYTES);
    while let Some(opcode) = opcodes.next() {
        if is_xzero(opcode) && opcodes.next().is_none() {
            return true;
        }
    }
    false
}

fn script(commands: &[Vec<Vec<u8>>]) -> String {
    let line = |argv: &Vec<Vec<u8>>| {
        argv.iter().map(|word| format!("\"{}\"", word.escape_ascii())).collect::<Vec<_>>().join(" ")
    };
    commands.iter().map(line).collect::<Vec<_>>().join("\n")
}
