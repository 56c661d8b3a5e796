//! Compares random commands of all families, mixed together, with a real redis-server.

use crate::support::{families::compare, shard::Shard};

// covers: D1, D6
#[test]
fn all_families_answer_alike() {
    compare(&mut Shard::default(), 20_000);
}
