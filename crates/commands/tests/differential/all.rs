//! Compares random commands of all families, mixed together, with a real redis-server.

use command_kit::{
    families::{compare, compare_with, is_alike_in_another_version},
    server::{Server, VALKEY},
    shard::Shard,
};

// covers: D1, D6
#[test]
#[ignore = "full: needs a real Redis"]
fn all_families_answer_alike() {
    compare(&mut Shard::default(), 20_000);
}

#[test]
#[ignore = "full: needs a real Redis"]
fn valkey_answers_alike() {
    let Some(server) = Server::start_named(VALKEY) else { return };
    compare_with(server, &mut Shard::default(), 20_000, is_alike_in_another_version);
}
