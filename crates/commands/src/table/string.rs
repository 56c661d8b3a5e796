//! The table rows of the string commands.

use crate::args::is;
use crate::doc::{Arg, Group, block, double, integer, key_arg, one_of, string, unix_time, word};
use crate::flags::category;
use crate::flags::flag::{DENYOOM, FAST};
use crate::handler::string;
use crate::keyspec::key_flag::{ACCESS, DELETE, INSERT, OW, RM, RO, RW, UPDATE, VARIABLE_FLAGS};
use crate::keyspec::{counted_keys, key, keys};
use crate::spec::{Family, at_least, exactly, read, write};
use crate::{Id, Merge, Spec};

const EX: Arg = integer("seconds").token("EX");
const PX: Arg = integer("milliseconds").token("PX");
const EXAT: Arg = unix_time("unix-time-seconds").token("EXAT");
const PXAT: Arg = unix_time("unix-time-milliseconds").token("PXAT");
pub(super) const EXPIRY_OR_PERSIST: Arg =
    one_of("expiration", &[EX, PX, EXAT, PXAT, word("persist", "PERSIST")]).optional();
pub(super) const EXPIRY_OR_KEEPTTL: Arg =
    one_of("expiration", &[EX, PX, EXAT, PXAT, word("keepttl", "KEEPTTL")]).optional();

/// Returns the key flags of SET, which reads the old value only with the GET option.
fn set_key_flags(args: &[&[u8]]) -> u16 {
    match args.get(2..).unwrap_or_default() {
        options if options.iter().any(|arg| is(arg, "GET")) => RW | ACCESS | UPDATE,
        options if compares(options) => RW | UPDATE,
        _ => OW | UPDATE,
    }
}

fn delex_key_flags(args: &[&[u8]]) -> u16 {
    if compares(args.get(1..).unwrap_or_default()) { RW | DELETE } else { RM | DELETE }
}

fn compares(options: &[&[u8]]) -> bool {
    options.iter().any(|arg| ["IFEQ", "IFNE", "IFDEQ", "IFDNE"].iter().any(|word| is(arg, word)))
}

const FAMILY: Family = Family { group: Group::String, categories: category::STRING };

pub static ROWS: &[Spec] = &FAMILY.rows([
    write(Id::Append, "append", exactly(3), &[key(1, RW | INSERT)], string::append)
        .flags(DENYOOM | FAST)
        .doc(
            "2.0.0",
            "O(N) in the length of the appended value",
            "Appends bytes to a string; creates the key if it is missing.",
        )
        .args(&[key_arg("key", 0), string("value")]),
    write(Id::Decr, "decr", exactly(2), &[key(1, RW | ACCESS | UPDATE)], string::decr)
        .flags(DENYOOM | FAST)
        .doc("1.0.0", "O(1)", "Subtracts one from the integer value of a key; a missing key counts as 0.")
        .args(&[key_arg("key", 0)]),
    write(Id::Decrby, "decrby", exactly(3), &[key(1, RW | ACCESS | UPDATE)], string::decrby)
        .flags(DENYOOM | FAST)
        .doc(
            "1.0.0",
            "O(1)",
            "Subtracts a number from the integer value of a key; a missing key counts as 0.",
        )
        .args(&[key_arg("key", 0), integer("decrement")]),
    read(Id::Get, "get", exactly(2), &[key(1, RO | ACCESS)], string::get)
        .flags(FAST)
        .doc("1.0.0", "O(1)", "Returns the string value of a key.")
        .args(&[key_arg("key", 0)]),
    write(Id::Getdel, "getdel", exactly(2), &[key(1, RW | ACCESS | DELETE)], string::getdel)
        .flags(FAST)
        .doc("6.2.0", "O(1)", "Returns the string value of a key and deletes the key.")
        .args(&[key_arg("key", 0)]),
    write(
        Id::Getex,
        "getex",
        at_least(2),
        &[key(1, RW | ACCESS | UPDATE).notes("RW and UPDATE because it changes the TTL")],
        string::getex,
    )
    .flags(FAST)
    .doc("6.2.0", "O(1)", "Returns the string value of a key and sets or removes its expiry.")
    .args(&[key_arg("key", 0), EXPIRY_OR_PERSIST]),
    read(Id::Getrange, "getrange", exactly(4), &[key(1, RO | ACCESS)], string::getrange)
        .doc(
            "2.4.0",
            "O(N) in the length of the reply",
            "Returns the bytes of a string between two positions, both included.",
        )
        .args(&[key_arg("key", 0), integer("start"), integer("end")]),
    write(Id::Getset, "getset", exactly(3), &[key(1, RW | ACCESS | UPDATE)], string::getset)
        .flags(DENYOOM | FAST)
        .doc("1.0.0", "O(1)", "Sets a string and returns the value it had before.")
        .deprecated("6.2.0", "`SET` with the `!GET` argument")
        .args(&[key_arg("key", 0), string("value")]),
    write(Id::Incr, "incr", exactly(2), &[key(1, RW | ACCESS | UPDATE)], string::incr)
        .flags(DENYOOM | FAST)
        .doc("1.0.0", "O(1)", "Adds one to the integer value of a key; a missing key counts as 0.")
        .args(&[key_arg("key", 0)]),
    write(Id::Incrby, "incrby", exactly(3), &[key(1, RW | ACCESS | UPDATE)], string::incrby)
        .flags(DENYOOM | FAST)
        .doc("1.0.0", "O(1)", "Adds a number to the integer value of a key; a missing key counts as 0.")
        .args(&[key_arg("key", 0), integer("increment")]),
    write(Id::Incrbyfloat, "incrbyfloat", exactly(3), &[key(1, RW | ACCESS | UPDATE)], string::incrbyfloat)
        .flags(DENYOOM | FAST)
        .doc(
            "2.6.0",
            "O(1)",
            "Adds a decimal number to the numeric value of a key; a missing key counts as 0.",
        )
        .args(&[key_arg("key", 0), double("increment")]),
    read(Id::Lcs, "lcs", at_least(3), &[keys(1, 1, 1, RO | ACCESS)], string::lcs)
        .doc(
            "7.0.0",
            "O(N*M) where N and M are the lengths of the two strings",
            "Finds the longest common subsequence of two strings.",
        )
        .args(&[
            key_arg("key1", 0),
            key_arg("key2", 0),
            word("len", "LEN").optional(),
            word("idx", "IDX").optional(),
            integer("min-match-len").token("MINMATCHLEN").optional(),
            word("withmatchlen", "WITHMATCHLEN").optional(),
        ]),
    read(Id::Mget, "mget", at_least(2), &[keys(1, -1, 1, RO | ACCESS)], string::mget)
        .flags(FAST)
        .split(Merge::ByKeyOrder)
        .tips(&["request_policy:multi_shard"])
        .doc(
            "1.0.0",
            "O(N) where N is the number of keys",
            "Returns the string values of several keys, null for each that has none.",
        )
        .args(&[key_arg("key", 0).multiple()]),
    write(Id::Mset, "mset", at_least(3), &[keys(1, -1, 2, OW | UPDATE)], string::mset)
        .flags(DENYOOM)
        .split(Merge::AllOk)
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .doc("1.0.1", "O(N) where N is the number of keys", "Sets several strings.")
        .args(&[block("data", &[key_arg("key", 0), string("value")]).multiple()]),
    write(Id::Msetex, "msetex", at_least(4), &[counted_keys(1, OW | UPDATE).step(2)], string::msetex)
        .flags(DENYOOM)
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .doc(
            "8.4.0",
            "O(N) where N is the number of keys",
            "Sets several strings atomically, with an optional condition and a shared expiry.",
        )
        .args(&[
            integer("numkeys"),
            block("data", &[key_arg("key", 0), string("value")]).multiple(),
            one_of("condition", &[word("nx", "NX"), word("xx", "XX")]).optional(),
            EXPIRY_OR_KEEPTTL,
        ]),
    write(Id::Msetnx, "msetnx", at_least(3), &[keys(1, -1, 2, OW | INSERT)], string::msetnx)
        .flags(DENYOOM)
        .doc(
            "1.0.1",
            "O(N) where N is the number of keys",
            "Sets several strings, but only if none of the keys exists.",
        )
        .args(&[block("data", &[key_arg("key", 0), string("value")]).multiple()]),
    write(Id::Psetex, "psetex", exactly(4), &[key(1, OW | UPDATE)], string::psetex)
        .flags(DENYOOM)
        .doc("2.6.0", "O(1)", "Sets a string that expires after a number of milliseconds.")
        .deprecated("2.6.12", "`SET` with the `PX` argument")
        .args(&[key_arg("key", 0), integer("milliseconds"), string("value")]),
    write(
        Id::Set,
        "set",
        at_least(3),
        &[key(1, RW | ACCESS | UPDATE | VARIABLE_FLAGS)
            .notes("RW and ACCESS due to the optional `GET` argument")],
        string::set,
    )
    .variable_key_flags(set_key_flags)
    .flags(DENYOOM)
    .doc(
        "1.0.0",
        "O(1)",
        "Sets a string, whatever the key held before, with conditions and an expiry if wanted.",
    )
    .args(&[
        key_arg("key", 0),
        string("value"),
        one_of(
            "condition",
            &[
                word("nx", "NX"),
                word("xx", "XX"),
                string("ifeq-value").token("IFEQ").since("8.4.0"),
                string("ifne-value").token("IFNE").since("8.4.0"),
                integer("ifdeq-digest").token("IFDEQ").since("8.4.0"),
                integer("ifdne-digest").token("IFDNE").since("8.4.0"),
            ],
        )
        .since("2.6.12")
        .optional(),
        word("get", "GET").since("6.2.0").optional(),
        one_of(
            "expiration",
            &[
                EX.since("2.6.12"),
                PX.since("2.6.12"),
                EXAT.since("6.2.0"),
                PXAT.since("6.2.0"),
                word("keepttl", "KEEPTTL").since("6.0.0"),
            ],
        )
        .optional(),
    ]),
    write(Id::Setex, "setex", exactly(4), &[key(1, OW | UPDATE)], string::setex)
        .flags(DENYOOM)
        .doc("2.0.0", "O(1)", "Sets a string that expires after a number of seconds.")
        .deprecated("2.6.12", "`SET` with the `EX` argument")
        .args(&[key_arg("key", 0), integer("seconds"), string("value")]),
    write(Id::Setnx, "setnx", exactly(3), &[key(1, OW | INSERT)], string::setnx)
        .flags(DENYOOM | FAST)
        .doc("1.0.0", "O(1)", "Sets a string, but only if the key is missing.")
        .deprecated("2.6.12", "`SET` with the `NX` argument")
        .args(&[key_arg("key", 0), string("value")]),
    write(Id::Setrange, "setrange", exactly(4), &[key(1, RW | UPDATE)], string::setrange)
        .flags(DENYOOM)
        .doc(
            "2.2.0",
            "O(N) in the length of the written value",
            "Overwrites part of a string from an offset on; creates the key if it is missing.",
        )
        .args(&[key_arg("key", 0), integer("offset"), string("value")]),
    read(Id::Strlen, "strlen", exactly(2), &[key(1, RO)], string::strlen)
        .flags(FAST)
        .doc("2.2.0", "O(1)", "Returns the length of a string in bytes.")
        .args(&[key_arg("key", 0)]),
    read(Id::Substr, "substr", exactly(4), &[key(1, RO | ACCESS)], string::getrange)
        .doc(
            "1.0.0",
            "O(N) in the length of the reply",
            "Returns the bytes of a string between two positions, both included.",
        )
        .deprecated("2.0.0", "`GETRANGE`")
        .args(&[key_arg("key", 0), integer("start"), integer("end")]),
    write(Id::Delex, "delex", at_least(2), &[key(1, RW | DELETE | VARIABLE_FLAGS)], string::delex)
        .flags(FAST)
        .variable_key_flags(delex_key_flags)
        .doc(
            "8.4.0",
            "O(N) in the length of the string, if there is a condition",
            "Deletes a key, or only a string whose value or digest meets a condition.",
        )
        .args(&[
            key_arg("key", 0),
            one_of(
                "condition",
                &[
                    string("ifeq-value").token("IFEQ"),
                    string("ifne-value").token("IFNE"),
                    integer("ifdeq-digest").token("IFDEQ"),
                    integer("ifdne-digest").token("IFDNE"),
                ],
            )
            .optional(),
        ]),
    write(Id::Delifeq, "delifeq", exactly(3), &[key(1, RM | DELETE)], string::delifeq)
        .flags(FAST)
        .doc("9.0.0", "O(N) in the length of the string", "Deletes a string that has a given value (Valkey).")
        .args(&[key_arg("key", 0), string("value")]),
    read(Id::Digest, "digest", exactly(2), &[key(1, RO | ACCESS)], string::digest)
        .flags(FAST)
        .doc("8.4.0", "O(N) in the length of the string", "Returns the XXH3 hash of a string.")
        .args(&[key_arg("key", 0)]),
    write(Id::Increx, "increx", at_least(2), &[key(1, RW | ACCESS | UPDATE)], string::increx)
        .flags(DENYOOM | FAST)
        .doc("8.8.0", "O(1)", "Increments a number within bounds, and sets its expiry.")
        .args(&[
            key_arg("key", 0),
            one_of("increment", &[double("float").token("BYFLOAT"), integer("integer").token("BYINT")])
                .optional(),
            word("saturate", "SATURATE").optional(),
            string("lowerbound").token("LBOUND").optional(),
            string("upperbound").token("UBOUND").optional(),
            EXPIRY_OR_PERSIST,
            word("enx", "ENX").optional(),
        ]),
]);
