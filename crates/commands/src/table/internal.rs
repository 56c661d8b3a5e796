//! The table rows of internal commands, which proxies send to storage nodes and clients cannot call.

use crate::doc::integer;
use crate::handler::keyspace;
use crate::keyspec::key_flag::{RO, RW, UPDATE};
use crate::keyspec::{key, keys};
use crate::spec::{at_least, exactly, group, read, script, write};
use crate::{GroupCommand, Id, Kind, ScriptCommand, Spec};

pub static ROWS: &[Spec] = &[
    read(Id::CountKeysInSlot, "countkeysinslot", exactly(2), &[], keyspace::count_keys_in_slot)
        .doc("", "O(1)", "Counts the keys of a slot.")
        .args(&[integer("slot")])
        .internal(),
    read(Id::GetKeysInSlot, "getkeysinslot", exactly(3), &[], keyspace::get_keys_in_slot)
        .doc("", "O(N) where N is the number of keys asked for", "Lists keys of a slot.")
        .args(&[integer("slot"), integer("count")])
        .internal(),
    group(Id::DropScripts, "dropscripts", exactly(1), &[], script(ScriptCommand::Flush, true))
        .doc("", "O(N) where N is the number of scripts", "Forgets all scripts.")
        .internal(),
    group(Id::KnowScripts, "knowscripts", at_least(2), &[], script(ScriptCommand::Exists, false))
        .doc("", "O(N) where N is the number of digests", "Returns scripts, or null, by their digests.")
        .internal(),
    group(Id::StoreScript, "storescript", exactly(2), &[], script(ScriptCommand::Store, true))
        .doc("", "O(N) where N is the length of the script", "Stores a script.")
        .internal(),
    group(Id::ListLibraries, "listlibraries", at_least(1), &[], script(ScriptCommand::ListLibraries, false))
        .doc("", "O(N) where N is the number of libraries", "Lists libraries of functions.")
        .internal(),
    group(Id::DumpLibraries, "dumplibraries", exactly(1), &[], script(ScriptCommand::DumpLibraries, false))
        .doc("", "O(N) where N is the length of the libraries", "Returns all libraries.")
        .internal(),
    group(Id::LibraryStats, "librarystats", exactly(1), &[], script(ScriptCommand::LibraryStats, false))
        .doc("", "O(1)", "Counts libraries and functions.")
        .internal(),
    group(Id::StopScript, "stopscript", exactly(2), &[], script(ScriptCommand::Kill, false))
        .doc("", "O(1)", "Stops a script, or a function.")
        .internal(),
    group(Id::ReadLibrary, "readlibrary", at_least(2), &[], script(ScriptCommand::ReadLibrary, false))
        .doc("", "O(N) where N is the length of the code", "Tells what a library registers.")
        .internal(),
    group(Id::ReadLibraries, "readlibraries", exactly(2), &[], script(ScriptCommand::ReadLibraries, false))
        .doc("", "O(N) where N is the length of the payload", "Tells what libraries register.")
        .internal(),
    group(
        Id::Figures,
        "figures",
        exactly(1),
        &[],
        Kind::Group { command: GroupCommand::Stats, writes: false },
    )
    .doc("", "O(1)", "Tells what INFO shows of a group.")
    .internal(),
    group(
        Id::Replication,
        "replication",
        at_least(1),
        &[],
        Kind::Group { command: GroupCommand::Replication, writes: false },
    )
    .doc("", "O(N) where N is the number of replicas", "Tells what replicas have.")
    .args(&[integer("index").optional()])
    .internal(),
    group(
        Id::Spread,
        "spread",
        at_least(4),
        &[],
        Kind::Group { command: GroupCommand::Spread, writes: true },
    )
    .doc("", "Depends on the command.", "Executes a command on shards of a namespace.")
    .internal(),
    group(Id::Marker, "marker", exactly(2), &[], Kind::Group { command: GroupCommand::Marker, writes: true })
        .doc("", "O(1)", "Reads or changes the marker of a live import.")
        .internal(),
    group(
        Id::Journal,
        "journal",
        exactly(2),
        &[],
        Kind::Group { command: GroupCommand::Journal, writes: true },
    )
    .doc(
        "",
        "O(log N) where N is the number of records",
        "Reads the journal, or changes for whom it is kept.",
    )
    .internal(),
    write(Id::Rewrite, "rewrite", exactly(2), &[key(1, RW | UPDATE)], |_, _, _| Ok(resp::Reply::OK))
        .doc("", "O(N) where N is the size of the value", "Appends the value of a key to the journal.")
        .internal(),
    write(Id::RewriteIndexes, "rewriteindexes", exactly(1), &[], |_, _, _| Ok(resp::Reply::OK))
        .doc(
            "",
            "O(N) where N is the number of indexes",
            "Appends the definitions of all indexes to the journal.",
        )
        .internal(),
    write(Id::Xadopt, "xadopt", exactly(3), &[key(1, RW | UPDATE)], crate::handler::stream::xadopt)
        .doc(
            "",
            "O(N) where N is the size of the payload",
            "Gives a stream the groups and counters of a DUMP payload.",
        )
        .internal(),
    group(
        Id::StopWaiting,
        "stopwaiting",
        exactly(1),
        &[],
        Kind::Group { command: GroupCommand::StopWaiting, writes: true },
    )
    .doc("", "O(1)", "Ends the waiting of a blocking command.")
    .internal(),
    group(
        Id::Transaction,
        "transaction",
        exactly(3),
        &[],
        Kind::Group { command: GroupCommand::Transaction, writes: true },
    )
    .doc("", "Depends on its commands.", "Executes a transaction.")
    .internal(),
    group(
        Id::WatchTokens,
        "watchtokens",
        at_least(2),
        &[keys(1, -1, 1, RO)],
        Kind::Group { command: GroupCommand::Watch, writes: false },
    )
    .doc("", "O(N) where N is the number of keys", "Begins to watch keys.")
    .internal(),
];
