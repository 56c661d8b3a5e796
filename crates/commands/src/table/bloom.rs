//! The table rows of the commands on Bloom filters. Their `since` versions are those of the RedisBloom module.

use crate::doc::{Arg, Group, double, integer, key_arg, one_of, string, word};
use crate::flags::category;
use crate::flags::flag::{DENYOOM, FAST};
use crate::handler::bloom;
use crate::keyspec::key_flag::{ACCESS, INSERT, RO, RW, UPDATE};
use crate::keyspec::{KeySpec, key};
use crate::spec::{Family, at_least, exactly, read, write};
use crate::{Id, Spec};

const READS: &[KeySpec] = &[key(1, RO | ACCESS)];
const ADDS: &[KeySpec] = &[key(1, RW | ACCESS | INSERT)];
const ITEM: &[Arg] = &[key_arg("key", 0), string("item")];
const ITEMS: &[Arg] = &[key_arg("key", 0), string("item").multiple()];
const EXPANSION: Arg = integer("expansion").token("EXPANSION").optional();
const NONSCALING: Arg = word("nonscaling", "NONSCALING").optional();
const EACH_ITEM: &str = "O(K) for each item, where K is the number of hashes of all layers";
const EACH_BYTE: &str = "O(N) in the length of the piece";

const FAMILY: Family = Family { group: Group::Bloom, categories: category::BLOOM };

pub static ROWS: &[Spec] = &FAMILY.rows([
    write(Id::BfAdd, "bf.add", exactly(3), ADDS, bloom::add)
        .flags(DENYOOM)
        .doc("1.0.0", EACH_ITEM, "Adds an item to a Bloom filter; creates the key if it is missing.")
        .args(ITEM),
    read(Id::BfCard, "bf.card", exactly(2), READS, bloom::card)
        .flags(FAST)
        .doc("2.4.4", "O(1)", "Returns the number of items that were added as new.")
        .args(&[key_arg("key", 0)]),
    read(Id::BfExists, "bf.exists", exactly(3), READS, bloom::exists)
        .flags(FAST)
        .doc("1.0.0", EACH_ITEM, "Returns whether an item was probably added.")
        .args(ITEM),
    read(Id::BfInfo, "bf.info", at_least(2), READS, bloom::info)
        .flags(FAST)
        .doc("1.0.0", "O(1)", "Returns what is known of a Bloom filter.")
        .args(&[
            key_arg("key", 0),
            one_of(
                "single-value",
                &[
                    word("capacity", "CAPACITY"),
                    word("size", "SIZE"),
                    word("filters", "FILTERS"),
                    word("items", "ITEMS"),
                    word("expansion", "EXPANSION"),
                ],
            )
            .optional(),
        ]),
    write(Id::BfInsert, "bf.insert", at_least(4), ADDS, bloom::insert)
        .flags(DENYOOM)
        .doc("1.0.0", EACH_ITEM, "Adds items; creates the key with the given parameters if it is missing.")
        .args(&[
            key_arg("key", 0),
            integer("capacity").token("CAPACITY").optional(),
            double("error").token("ERROR").optional(),
            EXPANSION,
            word("nocreate", "NOCREATE").optional(),
            NONSCALING,
            string("item").token("ITEMS").multiple(),
        ]),
    write(Id::BfLoadchunk, "bf.loadchunk", exactly(4), &[key(1, RW | UPDATE)], bloom::loadchunk)
        .flags(DENYOOM)
        .doc("1.0.0", EACH_BYTE, "Stores a piece that BF.SCANDUMP returned.")
        .args(&[key_arg("key", 0), integer("iterator"), string("data")]),
    write(Id::BfMadd, "bf.madd", at_least(3), ADDS, bloom::madd)
        .flags(DENYOOM)
        .doc("1.0.0", EACH_ITEM, "Adds several items; creates the key if it is missing.")
        .args(ITEMS),
    read(Id::BfMexists, "bf.mexists", at_least(3), READS, bloom::mexists)
        .flags(FAST)
        .doc("1.0.0", EACH_ITEM, "Returns for each of several items whether it was probably added.")
        .args(ITEMS),
    write(Id::BfReserve, "bf.reserve", at_least(4), &[key(1, RW | INSERT)], bloom::reserve)
        .flags(DENYOOM | FAST)
        .doc("1.0.0", "O(1)", "Creates an empty Bloom filter.")
        .args(&[key_arg("key", 0), double("error_rate"), integer("capacity"), EXPANSION, NONSCALING]),
    read(Id::BfScandump, "bf.scandump", exactly(3), READS, bloom::scandump)
        .doc("1.0.0", EACH_BYTE, "Returns the next piece of a Bloom filter.")
        .args(&[key_arg("key", 0), integer("iterator")]),
]);
