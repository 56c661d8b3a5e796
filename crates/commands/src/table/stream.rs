//! The table rows of the commands on streams and consumer groups.

use datatypes::Type;

use crate::blocking::Timeout;
use crate::doc::{Arg, Group, block, integer, key_arg, one_of, string, unix_time, word};
use crate::flags::category;
use crate::flags::flag::{DENYOOM, FAST};
use crate::handler::stream;
use crate::keyspec::key_flag::{ACCESS, DELETE, INSERT, RO, RW, UPDATE};
use crate::keyspec::{half_of_rest, key};
use crate::options;
use crate::spec::{Family, at_least, container, exactly, help, read, write};
use crate::{Id, Spec};

const FAMILY: Family = Family { group: Group::Stream, categories: category::STREAM };

pub static ROWS: &[Spec] = &FAMILY.rows([
    write(Id::Xack, "xack", at_least(4), &[key(1, RW | UPDATE)], stream::xack)
        .flags(FAST)
        .doc("5.0.0", "O(1) for each id", "Acknowledges entries: they are no longer pending in their group.")
        .args(&[key_arg("key", 0), string("group"), string("ID").multiple()]),
    write(
        Id::Xadd,
        "xadd",
        at_least(5),
        &[key(1, RW | UPDATE).notes("UPDATE instead of INSERT because of the optional trimming feature")],
        stream::xadd,
    )
    .flags(DENYOOM | FAST)
    .tips(&["nondeterministic_output"])
    .doc(
        "5.0.0",
        "O(1), and O(N) for trimming where N is the number of entries trimmed",
        "Adds an entry to a stream; creates the key if it is missing.",
    )
    .args(&[
        key_arg("key", 0),
        word("nomkstream", "NOMKSTREAM").since("6.2.0").optional(),
        REFERENCES,
        one_of(
            "idmp",
            &[string("pid").token("IDMPAUTO"), block("idmp", &[string("pid"), string("iid")]).token("IDMP")],
        )
        .since("8.6.0")
        .optional(),
        block("trim", TRIM).optional(),
        one_of("id-selector", &[word("auto-id", "*"), string("id")]),
        block("data", &[string("field"), string("value")]).multiple(),
    ]),
    write(Id::Xautoclaim, "xautoclaim", at_least(6), &[key(1, RW | DELETE)], stream::xautoclaim)
        .flags(FAST)
        .tips(&["nondeterministic_output"])
        .doc(
            "6.2.0",
            "O(N) where N is COUNT",
            "Gives a consumer the entries that have been pending for long, in the order of their ids.",
        )
        .args(&[
            key_arg("key", 0),
            string("group"),
            string("consumer"),
            string("min-idle-time"),
            string("start"),
            integer("count").token("COUNT").optional(),
            word("justid", "JUSTID").optional(),
        ]),
    write(Id::Xclaim, "xclaim", at_least(6), &[key(1, RW | UPDATE)], stream::xclaim)
        .flags(FAST)
        .tips(&["nondeterministic_output"])
        .doc(
            "5.0.0",
            "O(log N) for each id, where N is the number of pending entries",
            "Gives a consumer pending entries of others.",
        )
        .args(&[
            key_arg("key", 0),
            string("group"),
            string("consumer"),
            string("min-idle-time"),
            string("ID").multiple(),
            integer("ms").token("IDLE").optional(),
            unix_time("unix-time-milliseconds").token("TIME").optional(),
            integer("count").token("RETRYCOUNT").optional(),
            word("force", "FORCE").optional(),
            word("justid", "JUSTID").optional(),
            string("lastid").token("LASTID").optional(),
        ]),
    write(Id::Xdel, "xdel", at_least(3), &[key(1, RW | DELETE)], stream::xdel)
        .flags(FAST)
        .doc("5.0.0", "O(1) for each id", "Deletes entries of a stream, which stays when it is empty.")
        .args(&[key_arg("key", 0), string("ID").multiple()]),
    container(Id::Xgroup, "xgroup", XGROUP).doc(
        "5.0.0",
        "Depends on the subcommand.",
        "Changes groups of consumers.",
    ),
    container(Id::Xinfo, "xinfo", XINFO).doc(
        "5.0.0",
        "Depends on the subcommand.",
        "Looks at streams and groups of consumers.",
    ),
    read(Id::Xlen, "xlen", exactly(2), &[key(1, RO)], stream::xlen)
        .flags(FAST)
        .doc("5.0.0", "O(1)", "Returns the number of entries of a stream.")
        .args(&[key_arg("key", 0)]),
    read(Id::Xpending, "xpending", at_least(3), &[key(1, RO | ACCESS)], stream::xpending)
        .tips(&["nondeterministic_output"])
        .doc(
            "5.0.0",
            "O(N) where N is the number of entries returned or, with IDLE, looked at; the \
             summary: of consumers",
            "Returns which entries of a group are pending.",
        )
        .args(&[
            key_arg("key", 0),
            string("group"),
            block(
                "filters",
                &[
                    integer("min-idle-time").token("IDLE").since("6.2.0").optional(),
                    string("start"),
                    string("end"),
                    integer("count"),
                    string("consumer").optional(),
                ],
            )
            .optional(),
        ]),
    read(Id::Xrange, "xrange", at_least(4), &[key(1, RO | ACCESS)], stream::xrange)
        .doc(
            "5.0.0",
            "O(N) where N is the number of entries returned",
            "Returns the entries of an interval of ids.",
        )
        .args(&[
            key_arg("key", 0),
            string("start"),
            string("end"),
            integer("count").token("COUNT").optional(),
        ]),
    read(Id::Xread, "xread", at_least(4), &[half_of_rest(&options::XREAD, 1, 1, RO | ACCESS)], stream::xread)
        .blocking(BLOCK, Type::Stream)
        .doc(
            "5.0.0",
            "",
            "Returns the entries of streams after the ids named; waits until there are some \
             if BLOCK is given.",
        )
        .args(&[
            integer("count").token("COUNT").optional(),
            integer("milliseconds").token("BLOCK").optional(),
            block("streams", STREAMS).token("STREAMS"),
        ]),
    write(
        Id::Xreadgroup,
        "xreadgroup",
        at_least(7),
        &[half_of_rest(&options::XREAD, 1, 4, RO | ACCESS)],
        stream::xreadgroup,
    )
    .blocking(BLOCK, Type::Stream)
    .on_nokey()
    .doc(
        "5.0.0",
        "O(N) where N is the number of entries returned",
        "Delivers new entries to a consumer, or returns what is pending for it; waits if BLOCK is given.",
    )
    .args(&[
        block("group-block", &[string("group"), string("consumer")]).token("GROUP"),
        integer("count").token("COUNT").optional(),
        integer("milliseconds").token("BLOCK").optional(),
        integer("min-idle-time").token("CLAIM").optional(),
        word("noack", "NOACK").optional(),
        block("streams", STREAMS).token("STREAMS"),
    ]),
    read(Id::Xrevrange, "xrevrange", at_least(4), &[key(1, RO | ACCESS)], stream::xrevrange)
        .doc(
            "5.0.0",
            "O(N) where N is the number of entries returned",
            "Returns the entries of an interval of ids, the last one first.",
        )
        .args(&[
            key_arg("key", 0),
            string("end"),
            string("start"),
            integer("count").token("COUNT").optional(),
        ]),
    write(Id::Xsetid, "xsetid", at_least(3), &[key(1, RW | UPDATE)], stream::xsetid)
        .flags(DENYOOM | FAST)
        .doc("5.0.0", "O(1)", "Sets the last id of a stream, for tools that copy streams.")
        .args(&[
            key_arg("key", 0),
            string("last-id"),
            integer("entries-added").token("ENTRIESADDED").since("7.0.0").optional(),
            string("max-deleted-id").token("MAXDELETEDID").since("7.0.0").optional(),
        ]),
    write(Id::Xtrim, "xtrim", at_least(4), &[key(1, RW | DELETE)], stream::xtrim)
        .tips(&["nondeterministic_output"])
        .doc(
            "5.0.0",
            "O(N) where N is the number of entries trimmed",
            "Deletes the first entries of a stream.",
        )
        .args(&[
            key_arg("key", 0),
            block(
                "trim",
                &[
                    one_of("strategy", &[word("maxlen", "MAXLEN"), word("minid", "MINID").since("6.2.0")]),
                    one_of("operator", &[word("equal", "="), word("approximately", "~")]).optional(),
                    string("threshold"),
                    integer("count").token("LIMIT").since("6.2.0").optional(),
                    REFERENCES,
                ],
            ),
        ]),
    write(Id::Xackdel, "xackdel", at_least(6), &[key(1, RW | UPDATE | DELETE)], stream::xackdel)
        .flags(FAST)
        .doc("8.2.0", "O(1) for each id and group", "Acknowledges entries and deletes them.")
        .args(&[
            key_arg("key", 0),
            string("group"),
            REFERENCES,
            block("ids", &[integer("numids"), string("id").multiple()]).token("IDS"),
        ]),
    write(Id::Xcfgset, "xcfgset", at_least(2), &[key(1, RW | UPDATE)], stream::xcfgset)
        .flags(FAST)
        .doc("8.6.0", "O(1)", "Sets what a stream remembers of idempotent producers.")
        .args(&[
            key_arg("key", 0),
            integer("idmp-duration").token("IDMP-DURATION").optional(),
            integer("idmp-maxsize").token("IDMP-MAXSIZE").optional(),
        ]),
    write(Id::Xdelex, "xdelex", at_least(5), &[key(1, RW | DELETE)], stream::xdelex)
        .flags(FAST)
        .doc(
            "8.2.0",
            "O(1) for each id and group",
            "Deletes entries, with regard to the groups that refer to them.",
        )
        .args(&[
            key_arg("key", 0),
            REFERENCES,
            block("ids", &[integer("numids"), string("id").multiple()]).token("IDS"),
        ]),
    write(Id::Xidmprecord, "xidmprecord", exactly(5), &[key(1, RW | UPDATE)], stream::xidmprecord)
        .flags(DENYOOM | FAST)
        .doc("8.6.2", "O(1)", "Records a producer's message for an entry, as append-only files do.")
        .args(&[key_arg("key", 0), string("pid"), string("iid"), string("stream-id")]),
    write(Id::Xnack, "xnack", at_least(7), &[key(1, RW | UPDATE)], stream::xnack)
        .flags(FAST)
        .doc(
            "8.8.0",
            "O(1) for each id",
            "Takes pending entries from their consumers, so that others can claim them at once.",
        )
        .args(&[
            key_arg("key", 0),
            string("group"),
            one_of("mode", &[word("silent", "SILENT"), word("fail", "FAIL"), word("fatal", "FATAL")]),
            block("ids", &[integer("numids"), string("id").multiple()]).token("IDS"),
            integer("count").token("RETRYCOUNT").optional(),
            word("force", "FORCE").optional(),
        ]),
]);

const BLOCK: Timeout = Timeout::Option { name: "BLOCK", options: &options::XREAD };

const REFERENCES: Arg =
    one_of("condition", &[word("keepref", "KEEPREF"), word("delref", "DELREF"), word("acked", "ACKED")])
        .optional();
const STREAMS: &[Arg] = &[key_arg("key", 0).multiple(), string("ID").multiple()];

const TRIM: &[Arg] = &[
    one_of("strategy", &[word("maxlen", "MAXLEN"), word("minid", "MINID").since("6.2.0")]),
    one_of("operator", &[word("equal", "="), word("approximately", "~")]).optional(),
    string("threshold"),
    integer("count").token("LIMIT").since("6.2.0").optional(),
];

const XGROUP: &[Spec] = &FAMILY.rows([
    write(Id::XgroupCreate, "xgroup|create", at_least(5), &[key(2, RW | INSERT)], stream::create)
        .flags(DENYOOM)
        .doc("5.0.0", "O(1)", "Creates a group that reads after an id.")
        .args(&[
            key_arg("key", 0),
            string("group"),
            one_of("id-selector", &[string("id"), word("new-id", "$")]),
            word("mkstream", "MKSTREAM").optional(),
            integer("entries-read").token("ENTRIESREAD").optional(),
        ]),
    write(
        Id::XgroupCreateconsumer,
        "xgroup|createconsumer",
        exactly(5),
        &[key(2, RW | INSERT)],
        stream::create_consumer,
    )
    .flags(DENYOOM)
    .doc("6.2.0", "O(1)", "Creates a consumer of a group.")
    .args(&[key_arg("key", 0), string("group"), string("consumer")]),
    write(
        Id::XgroupDelconsumer,
        "xgroup|delconsumer",
        exactly(5),
        &[key(2, RW | DELETE)],
        stream::delete_consumer,
    )
    .doc(
        "5.0.0",
        "O(N) where N is the number of entries that are pending for it",
        "Deletes a consumer of a group, and what is pending for it.",
    )
    .args(&[key_arg("key", 0), string("group"), string("consumer")]),
    write(Id::XgroupDestroy, "xgroup|destroy", exactly(4), &[key(2, RW | DELETE)], stream::destroy)
        .doc("5.0.0", "O(1)", "Deletes a group, its consumers and what is pending in it.")
        .args(&[key_arg("key", 0), string("group")]),
    help(Id::XgroupHelp, "xgroup|help", "5.0.0"),
    write(Id::XgroupSetid, "xgroup|setid", at_least(5), &[key(2, RW | UPDATE)], stream::set_id)
        .doc("5.0.0", "O(1)", "Sets the id after which a group reads.")
        .args(&[
            key_arg("key", 0),
            string("group"),
            one_of("id-selector", &[string("id"), word("new-id", "$")]),
            integer("entriesread").display("entries-read").token("ENTRIESREAD").optional(),
        ]),
]);

const XINFO: &[Spec] = &FAMILY.rows([
    read(Id::XinfoConsumers, "xinfo|consumers", exactly(4), &[key(2, RO | ACCESS)], stream::consumers)
        .tips(&["nondeterministic_output"])
        .doc("5.0.0", "O(N) where N is the number of consumers", "Returns the consumers of a group.")
        .args(&[key_arg("key", 0), string("group")]),
    read(Id::XinfoGroups, "xinfo|groups", exactly(3), &[key(2, RO | ACCESS)], stream::groups)
        .doc("5.0.0", "O(N) where N is the number of groups", "Returns the groups of a stream.")
        .args(&[key_arg("key", 0)]),
    help(Id::XinfoHelp, "xinfo|help", "5.0.0"),
    read(Id::XinfoStream, "xinfo|stream", at_least(3), &[key(2, RO | ACCESS)], stream::stream)
        .doc(
            "5.0.0",
            "O(N) where N is what is returned, and the remembered messages of producers",
            "Returns what is known of a stream.",
        )
        .args(&[
            key_arg("key", 0),
            block("full-block", &[word("full", "FULL"), integer("count").token("COUNT").optional()])
                .optional(),
        ]),
]);
