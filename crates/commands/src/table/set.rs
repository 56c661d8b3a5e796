//! The table rows of the set commands.

use crate::doc::{Group, integer, key_arg, pattern, string};
use crate::flags::category;
use crate::flags::flag::{DENYOOM, FAST};
use crate::handler::set;
use crate::keyspec::key_flag::{ACCESS, DELETE, INSERT, OW, RO, RW, UPDATE};
use crate::keyspec::{counted_keys, key, keys};
use crate::spec::{Family, at_least, exactly, read, write};
use crate::{Id, Spec};

const FAMILY: Family = Family { group: Group::Set, categories: category::SET };

pub static ROWS: &[Spec] = &FAMILY.rows([
    write(Id::Sadd, "sadd", at_least(3), &[key(1, RW | INSERT)], set::sadd)
        .flags(DENYOOM | FAST)
        .doc(
            "1.0.0",
            "O(N) where N is the number of members named",
            "Adds members to a set; creates the key if it is missing.",
        )
        .args(&[key_arg("key", 0), string("member").multiple()]),
    read(Id::Scard, "scard", exactly(2), &[key(1, RO)], set::scard)
        .flags(FAST)
        .doc("1.0.0", "O(1)", "Returns the number of members of a set.")
        .args(&[key_arg("key", 0)]),
    read(Id::Sdiff, "sdiff", at_least(2), &[keys(1, -1, 1, RO | ACCESS)], set::sdiff)
        .tips(&["nondeterministic_output_order"])
        .doc(
            "1.0.0",
            "O(N*M) where N is the size of the first set and M the number of sets",
            "Returns the members of the first set that no other set has.",
        )
        .args(&[key_arg("key", 0).multiple()]),
    write(
        Id::Sdiffstore,
        "sdiffstore",
        at_least(3),
        &[key(1, OW | UPDATE), keys(2, -1, 1, RO | ACCESS)],
        set::sdiffstore,
    )
    .flags(DENYOOM)
    .doc(
        "1.0.0",
        "O(N*M) where N is the size of the first set and M the number of sets",
        "Stores the members of the first set that no other set has.",
    )
    .args(&[key_arg("destination", 0), key_arg("key", 1).multiple()]),
    read(Id::Sinter, "sinter", at_least(2), &[keys(1, -1, 1, RO | ACCESS)], set::sinter)
        .tips(&["nondeterministic_output_order"])
        .doc(
            "1.0.0",
            "O(N*M) where N is the size of the smallest set and M the number of sets",
            "Returns the members that all sets have.",
        )
        .args(&[key_arg("key", 0).multiple()]),
    read(Id::Sintercard, "sintercard", at_least(3), &[counted_keys(1, RO | ACCESS)], set::sintercard)
        .doc(
            "7.0.0",
            "O(N*M) where N is the size of the smallest set and M the number of sets",
            "Counts the members that all sets have.",
        )
        .args(&[
            integer("numkeys"),
            key_arg("key", 0).multiple(),
            integer("limit").token("LIMIT").optional(),
        ]),
    write(
        Id::Sinterstore,
        "sinterstore",
        at_least(3),
        &[key(1, OW | UPDATE), keys(2, -1, 1, RO | ACCESS)],
        set::sinterstore,
    )
    .flags(DENYOOM)
    .doc(
        "1.0.0",
        "O(N*M) where N is the size of the smallest set and M the number of sets",
        "Stores the members that all sets have.",
    )
    .args(&[key_arg("destination", 0), key_arg("key", 1).multiple()]),
    read(Id::Sismember, "sismember", exactly(3), &[key(1, RO)], set::sismember)
        .flags(FAST)
        .doc("1.0.0", "O(1)", "Returns whether a set has a member.")
        .args(&[key_arg("key", 0), string("member")]),
    read(Id::Smembers, "smembers", exactly(2), &[key(1, RO | ACCESS)], set::smembers)
        .tips(&["nondeterministic_output_order"])
        .doc("1.0.0", "O(N) where N is the size of the set", "Returns all members of a set.")
        .args(&[key_arg("key", 0)]),
    read(Id::Smismember, "smismember", at_least(3), &[key(1, RO | ACCESS)], set::smismember)
        .flags(FAST)
        .doc(
            "6.2.0",
            "O(N) where N is the number of members named",
            "Returns which of the members a set has.",
        )
        .args(&[key_arg("key", 0), string("member").multiple()]),
    write(Id::Smove, "smove", exactly(4), &[key(1, RW | ACCESS | DELETE), key(2, RW | INSERT)], set::smove)
        .flags(FAST)
        .doc("1.0.0", "O(1)", "Moves a member from one set to another.")
        .args(&[key_arg("source", 0), key_arg("destination", 1), string("member")]),
    write(Id::Spop, "spop", at_least(2), &[key(1, RW | ACCESS | DELETE)], set::spop)
        .flags(FAST)
        .tips(&["nondeterministic_output"])
        .doc(
            "1.0.0",
            "O(N) where N is the number of members returned",
            "Removes random members from a set and returns them.",
        )
        .args(&[key_arg("key", 0), integer("count").since("3.2.0").optional()]),
    read(Id::Srandmember, "srandmember", at_least(2), &[key(1, RO | ACCESS)], set::srandmember)
        .tips(&["nondeterministic_output"])
        .doc("1.0.0", "O(N) where N is the number of members returned", "Returns random members of a set.")
        .args(&[key_arg("key", 0), integer("count").since("2.6.0").optional()]),
    write(Id::Srem, "srem", at_least(3), &[key(1, RW | DELETE)], set::srem)
        .flags(FAST)
        .doc(
            "1.0.0",
            "O(N) where N is the number of members named",
            "Removes members from a set; the key goes with its last member.",
        )
        .args(&[key_arg("key", 0), string("member").multiple()]),
    read(Id::Sscan, "sscan", at_least(3), &[key(1, RO | ACCESS)], set::sscan)
        .tips(&["nondeterministic_output"])
        .doc(
            "2.8.0",
            "O(1) for each call, O(N) for the whole iteration",
            "Iterates over the members of a set.",
        )
        .args(&[
            key_arg("key", 0),
            integer("cursor"),
            pattern("pattern").token("MATCH").optional(),
            integer("count").token("COUNT").optional(),
        ]),
    read(Id::Sunion, "sunion", at_least(2), &[keys(1, -1, 1, RO | ACCESS)], set::sunion)
        .tips(&["nondeterministic_output_order"])
        .doc("1.0.0", "O(N) where N is the size of all sets together", "Returns the members of all sets.")
        .args(&[key_arg("key", 0).multiple()]),
    write(
        Id::Sunionstore,
        "sunionstore",
        at_least(3),
        &[key(1, OW | UPDATE), keys(2, -1, 1, RO | ACCESS)],
        set::sunionstore,
    )
    .flags(DENYOOM)
    .doc("1.0.0", "O(N) where N is the size of all sets together", "Stores the members of all sets.")
    .args(&[key_arg("destination", 0), key_arg("key", 1).multiple()]),
]);
