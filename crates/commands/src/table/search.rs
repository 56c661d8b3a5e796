//! The table rows of the commands on search indexes. Their `since` versions are those of the search module of Redis.

use crate::doc::{Arg, Group, integer, string, word};
use crate::flags::category::{self, DANGEROUS};
use crate::flags::flag::{DENYOOM, NOSCRIPT, READONLY};
use crate::indexes::{self, once, whole};
use crate::spec::{
    Family, at_least, broadcast_read, broadcast_write, container, exactly, group, help, local,
};
use crate::{GroupCommand, Id, Kind, Merge, ReadFn, Spec, WriteFn};

const FAMILY: Family = Family { group: Group::Search, categories: category::SEARCH };

const INDEX: &[Arg] = &[string("index")];
const QUERY: &[Arg] = &[string("index"), string("query"), string("option").multiple().optional()];
const DEFINITION: &[Arg] =
    &[string("index"), string("option").multiple().optional(), string("field").token("SCHEMA").multiple()];
const ALIAS: &[Arg] = &[string("alias"), string("index")];
const CANDIDATES: &str = "O(N) where N is the number of keys that match the rarest clause";
const IN_BACKGROUND: &str = "O(1), and O(N) in the background where N is the number of covered keys";
const FOR_REPLICAS: &str =
    "Like the command without the suffix, but it succeeds if the change was already made.";

const fn inquiry(id: Id, name: &'static str, arity: i32, handler: ReadFn) -> Spec {
    broadcast_read(id, name, arity, handler, Merge::Search)
}

const fn change(id: Id, name: &'static str, arity: i32, handler: WriteFn) -> Spec {
    broadcast_write(id, name, arity, handler, Merge::Search)
}

const fn repeatable(id: Id, name: &'static str, arity: i32, handler: WriteFn) -> Spec {
    change(id, name, arity, handler).doc("2.0.0", "O(1)", FOR_REPLICAS).system()
}

pub static ROWS: &[Spec] = &FAMILY.rows([
    inquiry(Id::FtList, "ft._list", exactly(1), whole::<{ Id::FtList as u16 }>).acl(category::ADMIN).doc(
        "2.0.0",
        "O(N) where N is the number of indexes",
        "Lists the indexes.",
    ),
    inquiry(Id::FtAggregate, "ft.aggregate", at_least(3), whole::<{ Id::FtAggregate as u16 }>)
        .doc("1.1.0", CANDIDATES, "Groups, transforms and sorts the keys that match a query.")
        .args(QUERY),
    change(Id::FtAliasadd, "ft.aliasadd", exactly(3), indexes::add_alias)
        .flags(DENYOOM)
        .doc("1.0.0", "O(1)", "Gives an index a further name.")
        .args(ALIAS),
    change(Id::FtAliasdel, "ft.aliasdel", exactly(2), indexes::delete_alias)
        .doc("1.0.0", "O(1)", "Removes an alias.")
        .args(&[string("alias")]),
    inquiry(Id::FtAliaslist, "ft.aliaslist", exactly(2), whole::<{ Id::FtAliaslist as u16 }>)
        .doc("8.10.0", "O(N) where N is the number of aliases", "Lists the aliases of an index.")
        .args(INDEX),
    change(Id::FtAliasupdate, "ft.aliasupdate", exactly(3), indexes::update_alias)
        .flags(DENYOOM)
        .doc("1.0.0", "O(1)", "Adds an alias, or moves it to another index.")
        .args(ALIAS),
    change(Id::FtAlter, "ft.alter", at_least(5), indexes::alter)
        .flags(DENYOOM)
        .doc("1.0.0", IN_BACKGROUND, "Adds fields to an index.")
        .args(DEFINITION),
    change(Id::FtCreate, "ft.create", at_least(4), indexes::create)
        .flags(DENYOOM)
        .doc("1.0.0", IN_BACKGROUND, "Creates an index of hashes or JSON documents.")
        .args(DEFINITION),
    container(
        Id::FtCursor,
        "ft.cursor",
        &FAMILY.rows([
            local(Id::FtCursorDel, "ft.cursor|del", exactly(4))
                .flags(READONLY | NOSCRIPT)
                .doc("1.1.0", "O(1)", "Closes a cursor.")
                .args(&[string("index"), integer("cursor")]),
            help(Id::FtCursorHelp, "ft.cursor|help", "1.1.0"),
            local(Id::FtCursorRead, "ft.cursor|read", at_least(4))
                .flags(READONLY | NOSCRIPT)
                .doc(
                    "1.1.0",
                    "O(N) where N is the number of rows",
                    "Returns the next rows of an aggregation.",
                )
                .args(&[string("index"), integer("cursor"), integer("count").token("COUNT").optional()]),
        ]),
    )
    .doc("1.1.0", "Depends on the subcommand.", "Manages the cursors of FT.AGGREGATE."),
    change(Id::FtDropindex, "ft.dropindex", at_least(2), indexes::drop_index)
        .acl(DANGEROUS)
        .doc(
            "2.0.0",
            "O(1), or with DD O(N) where N is the number of keys",
            "Deletes an index, and with DD its keys.",
        )
        .args(&[string("index"), word("delete-docs", "DD").optional()]),
    inquiry(Id::FtHybrid, "ft.hybrid", at_least(7), whole::<{ Id::FtHybrid as u16 }>)
        .doc("8.4.0", CANDIDATES, "Ranks keys by both a text query and the distance of a vector.")
        .args(&[string("index"), string("query").token("SEARCH"), string("option").token("VSIM").multiple()]),
    inquiry(Id::FtInfo, "ft.info", exactly(2), whole::<{ Id::FtInfo as u16 }>)
        .doc("1.0.0", "O(1)", "Returns the definition, size and progress of an index.")
        .args(INDEX),
    inquiry(Id::FtSearch, "ft.search", at_least(3), whole::<{ Id::FtSearch as u16 }>)
        .doc("1.0.0", CANDIDATES, "Returns the keys that match a query.")
        .args(QUERY),
    inquiry(Id::FtTagvals, "ft.tagvals", exactly(3), whole::<{ Id::FtTagvals as u16 }>)
        .acl(DANGEROUS)
        .doc(
            "1.0.0",
            "O(N) where N is the number of indexed keys",
            "Returns the distinct values of a TAG field.",
        )
        .args(&[string("index"), string("field")]),
    repeatable(Id::FtAliasaddifnx, "ft._aliasaddifnx", exactly(3), |kv, args, cx| {
        once(indexes::add_alias(kv, args, cx))
    }),
    repeatable(Id::FtAliasdelifx, "ft._aliasdelifx", exactly(2), |kv, args, cx| {
        once(indexes::delete_alias(kv, args, cx))
    }),
    repeatable(Id::FtAlterifnx, "ft._alterifnx", at_least(5), |kv, args, cx| {
        once(indexes::alter(kv, args, cx))
    })
    .flags(DENYOOM),
    repeatable(Id::FtCreateifnx, "ft._createifnx", at_least(4), |kv, args, cx| {
        once(indexes::create(kv, args, cx))
    })
    .flags(DENYOOM),
    repeatable(Id::FtDropindexifx, "ft._dropindexifx", at_least(2), |kv, args, cx| {
        once(indexes::drop_index(kv, args, cx))
    })
    .acl(DANGEROUS),
    inquiry(Id::SearchPart, "searchpart", at_least(2), indexes::part)
        .doc("", CANDIDATES, "Answers a short inquiry for some slots.")
        .internal(),
    group(
        Id::SearchLong,
        "searchlong",
        at_least(4),
        &[],
        Kind::Group { command: GroupCommand::Reader, writes: false },
    )
    .doc("", CANDIDATES, "Answers an inquiry for some slots on a reader.")
    .internal(),
    crate::spec::write(Id::SearchPurge, "searchpurge", exactly(5), &[], indexes::purge)
        .doc("", "O(1)", "Deletes some keys of an index.")
        .internal(),
    change(Id::DropIndexes, "dropindexes", exactly(1), crate::handler::keyspace::drop_indexes)
        .doc("", "O(N) where N is the number of indexes", "Drops all indexes, as a part of a flush.")
        .internal(),
]);
