//! The table rows of the transaction commands. The proxy queues the commands between MULTI and EXEC.

use crate::doc::{Group, key_arg};
use crate::flags::category;
use crate::flags::flag::{ALLOW_BUSY, FAST, LOADING, NOSCRIPT, SKIP_SLOWLOG, STALE};
use crate::keyspec::key_flag::RO;
use crate::keyspec::keys;
use crate::spec::{Family, at_least, exactly, local};
use crate::{Id, Spec};

const FAMILY: Family = Family { group: Group::Transactions, categories: category::TRANSACTION };

pub static ROWS: &[Spec] = &FAMILY.rows([
    local(Id::Discard, "discard", exactly(1)).flags(NOSCRIPT | LOADING | STALE | FAST | ALLOW_BUSY).doc(
        "2.0.0",
        "O(N) where N is the number of queued commands",
        "Drops a transaction.",
    ),
    local(Id::Exec, "exec", exactly(1)).flags(NOSCRIPT | LOADING | STALE | SKIP_SLOWLOG).doc(
        "1.2.0",
        "Depends on the queued commands.",
        "Executes a transaction.",
    ),
    local(Id::Multi, "multi", exactly(1)).flags(NOSCRIPT | LOADING | STALE | FAST | ALLOW_BUSY).doc(
        "1.2.0",
        "O(1)",
        "Begins a transaction.",
    ),
    local(Id::Unwatch, "unwatch", exactly(1)).flags(NOSCRIPT | LOADING | STALE | FAST | ALLOW_BUSY).doc(
        "2.2.0",
        "O(1)",
        "Forgets the keys that are watched.",
    ),
    local(Id::Watch, "watch", at_least(2))
        .flags(NOSCRIPT | LOADING | STALE | FAST | ALLOW_BUSY)
        .keys(&[keys(1, -1, 1, RO)])
        .doc(
            "2.2.0",
            "O(1) for every key.",
            "Watches keys: the next transaction is executed only if none of them was changed.",
        )
        .args(&[key_arg("key", 0).multiple()]),
]);
