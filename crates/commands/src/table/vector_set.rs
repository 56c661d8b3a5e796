//! The table rows of the commands on vector sets.

use crate::doc::{Arg, Group, double, integer, key_arg, one_of, string, word};
use crate::flags::category;
use crate::flags::flag::{DENYOOM, FAST};
use crate::handler::vector_set;
use crate::keyspec::key_flag::{ACCESS, DELETE, RO, RW, UPDATE};
use crate::keyspec::{KeySpec, key};
use crate::spec::{Family, at_least, exactly, read, write};
use crate::{Id, Spec};

const FAMILY: Family = Family { group: Group::VectorSet, categories: category::VECTORSET };

const READS: &[KeySpec] = &[key(1, RO | ACCESS)];
const UPDATES: &[KeySpec] = &[key(1, RW | UPDATE)];
const KEY: Arg = key_arg("key", 0);
const ELEMENT: Arg = string("element");
const BYTES: Arg = string("vector").token("FP32");
const VALUES: Arg = string("count-and-number").token("VALUES").multiple();
const WITHSCORES: Arg = word("withscores", "WITHSCORES").optional();
const SEARCH: &str = "O(sqrt(N)) where N is the number of elements";

pub static ROWS: &[Spec] = &FAMILY.rows([
    write(Id::Vadd, "vadd", at_least(5), UPDATES, vector_set::vadd)
        .flags(DENYOOM)
        .doc("8.0.0", SEARCH, "Adds an element or replaces its vector; creates the key if it is missing.")
        .args(&[
            KEY,
            integer("dimensions").token("REDUCE").optional(),
            one_of("vector", &[BYTES, VALUES]),
            ELEMENT,
            word("cas", "CAS").optional(),
            one_of("quantization", &[word("noquant", "NOQUANT"), word("q8", "Q8"), word("bin", "BIN")])
                .optional(),
            integer("effort").token("EF").optional(),
            string("attributes").token("SETATTR").optional(),
            integer("links").token("M").optional(),
        ]),
    read(Id::Vcard, "vcard", exactly(2), READS, vector_set::vcard)
        .flags(FAST)
        .doc("8.0.0", "O(1)", "Returns the number of elements.")
        .args(&[KEY]),
    read(Id::Vdim, "vdim", exactly(2), READS, vector_set::vdim)
        .flags(FAST)
        .doc("8.0.0", "O(1)", "Returns the dimensions of the stored vectors.")
        .args(&[KEY]),
    read(Id::Vemb, "vemb", at_least(3), READS, vector_set::vemb)
        .flags(FAST)
        .doc("8.0.0", "O(1)", "Returns the vector of an element, as it was rounded.")
        .args(&[KEY, ELEMENT, word("raw", "RAW").optional()]),
    read(Id::Vgetattr, "vgetattr", exactly(3), READS, vector_set::vgetattr)
        .flags(FAST)
        .doc("8.0.0", "O(1)", "Returns the attributes of an element.")
        .args(&[KEY, ELEMENT]),
    read(Id::Vinfo, "vinfo", exactly(2), READS, vector_set::vinfo)
        .flags(FAST)
        .doc("8.0.0", "O(1)", "Returns the settings and the size of a vector set.")
        .args(&[KEY]),
    read(Id::Vismember, "vismember", exactly(3), READS, vector_set::vismember)
        .doc("8.2.0", "O(1)", "Returns whether an element exists.")
        .args(&[KEY, ELEMENT]),
    read(Id::Vlinks, "vlinks", at_least(3), READS, vector_set::vlinks)
        .flags(FAST)
        .doc("8.0.0", SEARCH, "Returns the neighbours of an element.")
        .args(&[KEY, ELEMENT, WITHSCORES]),
    read(Id::Vrandmember, "vrandmember", at_least(2), READS, vector_set::vrandmember)
        .doc("8.0.0", "O(N) where N is the count", "Returns random elements.")
        .args(&[KEY, integer("count").optional()]),
    read(Id::Vrange, "vrange", at_least(4), READS, vector_set::vrange)
        .doc(
            "8.4.0",
            "O(N) where N is the number of returned elements",
            "Returns the elements in a range of names.",
        )
        .args(&[KEY, string("start"), string("end"), integer("count").optional()]),
    write(Id::Vrem, "vrem", exactly(3), &[key(1, RW | DELETE)], vector_set::vrem)
        .doc("8.0.0", SEARCH, "Removes an element; deletes the key with its last one.")
        .args(&[KEY, ELEMENT]),
    write(Id::Vsetattr, "vsetattr", exactly(4), UPDATES, vector_set::vsetattr)
        .flags(DENYOOM | FAST)
        .doc("8.0.0", "O(1)", "Replaces the attributes of an element; an empty text removes them.")
        .args(&[KEY, ELEMENT, string("attributes")]),
    read(Id::Vsim, "vsim", at_least(4), READS, vector_set::vsim)
        .doc("8.0.0", SEARCH, "Returns the elements that are most similar to a vector or an element.")
        .args(&[
            KEY,
            one_of("query", &[ELEMENT.token("ELE"), BYTES, VALUES]),
            WITHSCORES,
            word("withattribs", "WITHATTRIBS").optional(),
            integer("count").token("COUNT").optional(),
            double("distance").token("EPSILON").optional(),
            integer("effort").token("EF").optional(),
            string("expression").token("FILTER").optional(),
            integer("filter-effort").token("FILTER-EF").optional(),
            word("truth", "TRUTH").optional(),
            word("nothread", "NOTHREAD").optional(),
        ]),
]);
