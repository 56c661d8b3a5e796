//! The table rows of the array commands.

use crate::doc::{Group, block, integer, key_arg, one_of, string, word};
use crate::flags::category;
use crate::flags::flag::{DENYOOM, FAST};
use crate::handler::array;
use crate::keyspec::key;
use crate::keyspec::key_flag::{ACCESS, DELETE, RO, RW, UPDATE};
use crate::spec::{Family, at_least, exactly, read, write};
use crate::{Id, Spec};

const FAMILY: Family = Family { group: Group::Array, categories: category::ARRAY };

pub static ROWS: &[Spec] = &FAMILY.rows([
    read(Id::Arcount, "arcount", exactly(2), &[key(1, RO | ACCESS)], array::arcount)
        .flags(FAST)
        .doc("8.8.0", "O(1)", "Returns the number of elements of an array.")
        .args(&[key_arg("key", 0)]),
    write(Id::Ardel, "ardel", at_least(3), &[key(1, RW | DELETE)], array::ardel)
        .flags(FAST)
        .doc("8.8.0", "O(1) for each index", "Deletes the elements at some indices.")
        .args(&[key_arg("key", 0), integer("index").multiple()]),
    write(Id::Ardelrange, "ardelrange", at_least(4), &[key(1, RW | DELETE)], array::ardelrange)
        .doc(
            "8.8.0",
            "O(N) where N is the number of elements in the range",
            "Deletes the elements in ranges of indices.",
        )
        .args(&[key_arg("key", 0), block("range", &[integer("start"), integer("end")]).multiple()]),
    read(Id::Arget, "arget", exactly(3), &[key(1, RO | ACCESS)], array::arget)
        .flags(FAST)
        .doc("8.8.0", "O(1)", "Returns the element at an index.")
        .args(&[key_arg("key", 0), integer("index")]),
    read(Id::Argetrange, "argetrange", exactly(4), &[key(1, RO | ACCESS)], array::argetrange)
        .doc("8.8.0", "O(N) in the length of the range", "Returns the value at each index of a range.")
        .args(&[key_arg("key", 0), integer("start"), integer("end")]),
    read(Id::Argrep, "argrep", at_least(6), &[key(1, RO | ACCESS)], array::argrep)
        .doc(
            "8.8.0",
            "O(N) where N is the number of elements in the range",
            "Finds the elements that match texts, globs or regular expressions.",
        )
        .args(&[
            key_arg("key", 0),
            string("start"),
            string("end"),
            one_of(
                "predicate",
                &[
                    block("exact", &[word("exact", "EXACT"), string("string")]),
                    block("match", &[word("match", "MATCH"), string("string")]),
                    block("glob", &[word("glob", "GLOB"), string("pattern")]),
                    block("re", &[word("re", "RE"), string("pattern")]),
                ],
            )
            .multiple(),
            one_of(
                "options",
                &[
                    word("and", "AND"),
                    word("or", "OR"),
                    integer("limit").token("LIMIT"),
                    word("withvalues", "WITHVALUES"),
                    word("nocase", "NOCASE"),
                ],
            )
            .optional()
            .multiple(),
        ]),
    read(Id::Arinfo, "arinfo", at_least(2), &[key(1, RO | ACCESS)], array::arinfo)
        .doc(
            "8.8.0",
            "O(1); with FULL O(N) where N is the number of elements",
            "Returns what is known of an array.",
        )
        .args(&[key_arg("key", 0), word("full", "FULL").optional()]),
    write(Id::Arinsert, "arinsert", at_least(3), &[key(1, RW | UPDATE)], array::arinsert)
        .flags(DENYOOM | FAST)
        .doc("8.8.0", "O(1) for each value", "Sets elements from the insert position on.")
        .args(&[key_arg("key", 0), string("value").multiple()]),
    read(Id::Arlastitems, "arlastitems", at_least(3), &[key(1, RO | ACCESS)], array::arlastitems)
        .doc("8.8.0", "O(N) where N is the count", "Returns the elements that were inserted last.")
        .args(&[key_arg("key", 0), integer("count"), word("rev", "REV").optional()]),
    read(Id::Arlen, "arlen", exactly(2), &[key(1, RO | ACCESS)], array::arlen)
        .flags(FAST)
        .doc("8.8.0", "O(1)", "Returns the highest index in use plus one.")
        .args(&[key_arg("key", 0)]),
    read(Id::Armget, "armget", at_least(3), &[key(1, RO | ACCESS)], array::armget)
        .flags(FAST)
        .doc("8.8.0", "O(1) for each index", "Returns the elements at several indices.")
        .args(&[key_arg("key", 0), integer("index").multiple()]),
    write(Id::Armset, "armset", at_least(4), &[key(1, RW | UPDATE)], array::armset)
        .flags(DENYOOM | FAST)
        .doc("8.8.0", "O(1) for each index", "Sets the elements at several indices.")
        .args(&[key_arg("key", 0), block("data", &[integer("index"), string("value")]).multiple()]),
    read(Id::Arnext, "arnext", exactly(2), &[key(1, RO | ACCESS)], array::arnext)
        .flags(FAST)
        .doc("8.8.0", "O(1)", "Returns the insert position.")
        .args(&[key_arg("key", 0)]),
    read(Id::Arop, "arop", at_least(5), &[key(1, RO | ACCESS)], array::arop)
        .doc(
            "8.8.0",
            "O(N) where N is the number of elements in the range",
            "Computes the sum, an extreme, a bitwise combination or a count of a range.",
        )
        .args(&[
            key_arg("key", 0),
            integer("start"),
            integer("end"),
            one_of(
                "operation",
                &[
                    word("sum", "SUM"),
                    word("min", "MIN"),
                    word("max", "MAX"),
                    word("and", "AND"),
                    word("or", "OR"),
                    word("xor", "XOR"),
                    block("match", &[word("match", "MATCH"), string("value")]),
                    word("used", "USED"),
                ],
            ),
        ]),
    write(Id::Arring, "arring", at_least(4), &[key(1, RW | UPDATE)], array::arring)
        .flags(DENYOOM)
        .doc(
            "8.8.0",
            "O(1) for each value, and O(N) in the size of the ring if that changes",
            "Inserts elements into a ring, over its oldest ones.",
        )
        .args(&[key_arg("key", 0), integer("size"), string("value").multiple()]),
    read(Id::Arscan, "arscan", at_least(4), &[key(1, RO | ACCESS)], array::arscan)
        .doc(
            "8.8.0",
            "O(N) where N is the number of elements in the range",
            "Returns the elements of a range with their indices.",
        )
        .args(&[
            key_arg("key", 0),
            integer("start"),
            integer("end"),
            integer("limit").token("LIMIT").optional(),
        ]),
    write(Id::Arseek, "arseek", exactly(3), &[key(1, RW | UPDATE)], array::arseek)
        .flags(FAST)
        .doc("8.8.0", "O(1)", "Sets the insert position.")
        .args(&[key_arg("key", 0), integer("index")]),
    write(Id::Arset, "arset", at_least(4), &[key(1, RW | UPDATE)], array::arset)
        .flags(DENYOOM | FAST)
        .doc("8.8.0", "O(1) for each value", "Sets elements from an index on.")
        .args(&[key_arg("key", 0), integer("index"), string("value").multiple()]),
]);
