//! The table rows of the commands for Lua scripts and functions.

use crate::doc::{Arg, Group, integer, key_arg, one_of, string, word};
use crate::flags::category;
use crate::flags::flag::{
    ALLOW_BUSY, DENYOOM, NO_MANDATORY_KEYS, NOSCRIPT, READONLY, SKIP_MONITOR, STALE, WRITE,
};
use crate::keyspec::key_flag::{ACCESS, RO, RW, UPDATE};
use crate::keyspec::{KeySpec, counted_keys};
use crate::spec::{Family, at_least, container, exactly, group, help, local, script};
use crate::{Id, ScriptCommand, Spec};

const WRITTEN: KeySpec = counted_keys(2, RW | ACCESS | UPDATE);
const READ: KeySpec = counted_keys(2, RO | ACCESS);
const EVALS: &[KeySpec] =
    &[WRITTEN.notes("We cannot tell how the keys will be used so we assume the worst, RW and UPDATE")];
const READS_BY_EVAL: &[KeySpec] =
    &[READ.notes("We cannot tell how the keys will be used so we assume the worst, RO and ACCESS")];
const MAY_WRITE: u32 = NOSCRIPT | SKIP_MONITOR | NO_MANDATORY_KEYS | STALE;
const READS: u32 = NOSCRIPT | SKIP_MONITOR | NO_MANDATORY_KEYS | STALE | READONLY;
const DEPENDS: &str = "Depends on the script that is executed.";

/// Returns the documented arguments of EVAL, EVALSHA or FCALL, which differ only in the `first` one.
const fn arguments(first: Arg) -> [Arg; 4] {
    [first, integer("numkeys"), key_arg("key", 0).optional().multiple(), string("arg").optional().multiple()]
}

const OF_SCRIPT: &[Arg] = &arguments(string("script"));
const OF_DIGEST: &[Arg] = &arguments(string("sha1"));
const OF_FUNCTION: &[Arg] = &arguments(string("function"));
const FLUSH_MODE: &[Arg] =
    &[one_of("flush-type", &[word("async", "ASYNC"), word("sync", "SYNC")]).optional()];
const ON_ALL_SHARDS: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];
const DEPENDS_ON_FUNCTION: &str = "Depends on the function that is executed.";

const FAMILY: Family = Family { group: Group::Scripting, categories: category::SCRIPTING };

pub static ROWS: &[Spec] = &FAMILY.rows([
    group(Id::Eval, "eval", at_least(3), EVALS, script(ScriptCommand::Eval, true))
        .flags(MAY_WRITE)
        .doc("2.6.0", DEPENDS, "Executes a Lua script.")
        .args(OF_SCRIPT),
    group(Id::EvalRo, "eval_ro", at_least(3), READS_BY_EVAL, script(ScriptCommand::Eval, false))
        .flags(READS)
        .doc("7.0.0", DEPENDS, "Executes a Lua script that only reads.")
        .args(OF_SCRIPT),
    group(Id::Evalsha, "evalsha", at_least(3), &[WRITTEN], script(ScriptCommand::EvalSha, true))
        .flags(MAY_WRITE)
        .doc("2.6.0", DEPENDS, "Executes a Lua script that is known, by its digest.")
        .args(OF_DIGEST),
    group(Id::EvalshaRo, "evalsha_ro", at_least(3), &[READ], script(ScriptCommand::EvalSha, false))
        .flags(READS)
        .doc("7.0.0", DEPENDS, "Executes a Lua script that only reads and is known, by its digest.")
        .args(OF_DIGEST),
    group(Id::Fcall, "fcall", at_least(3), EVALS, script(ScriptCommand::Call, true))
        .flags(MAY_WRITE)
        .doc("7.0.0", DEPENDS_ON_FUNCTION, "Calls a function.")
        .args(OF_FUNCTION),
    group(Id::FcallRo, "fcall_ro", at_least(3), READS_BY_EVAL, script(ScriptCommand::Call, false))
        .flags(READS)
        .doc("7.0.0", DEPENDS_ON_FUNCTION, "Calls a function that only reads.")
        .args(OF_FUNCTION),
    container(
        Id::Script,
        "script",
        &FAMILY.rows([
            local(Id::ScriptDebug, "script|debug", exactly(3))
                .flags(NOSCRIPT)
                .doc("3.2.0", "O(1)", "Would set the debug mode of scripts: there is none.")
                .args(&[one_of("mode", &[word("yes", "YES"), word("sync", "SYNC"), word("no", "NO")])]),
            local(Id::ScriptExists, "script|exists", at_least(3))
                .needs_groups()
                .flags(NOSCRIPT)
                .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"])
                .doc(
                    "2.6.0",
                    "O(N) where N is the number of digests",
                    "Tells which scripts are known, by their digests.",
                )
                .args(&[string("sha1").multiple()]),
            local(Id::ScriptFlush, "script|flush", at_least(2))
                .needs_groups()
                .flags(NOSCRIPT)
                .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .doc("2.6.0", "O(N) where N is the number of scripts", "Forgets all scripts.")
                .args(&[one_of("flush-type", &[word("async", "ASYNC"), word("sync", "SYNC")])
                    .since("6.2.0")
                    .optional()]),
            help(Id::ScriptHelp, "script|help", "5.0.0"),
            local(Id::ScriptKill, "script|kill", exactly(2))
                .flags(NOSCRIPT | ALLOW_BUSY)
                .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
                .doc("2.6.0", "O(1)", "Ends a script that runs; it leaves nothing."),
            local(Id::ScriptLoad, "script|load", exactly(3))
                .needs_groups()
                .flags(NOSCRIPT | STALE)
                .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .doc("2.6.0", "O(N) where N is the length of the script", "Stores a script in every group.")
                .args(&[string("script")]),
            local(Id::ScriptShow, "script|show", exactly(3))
                .flags(NOSCRIPT | STALE)
                .needs_groups()
                .doc("8.0.0", "O(1)", "Returns a script by its digest.")
                .args(&[string("sha1")]),
        ]),
    )
    .doc("2.6.0", "Depends on the subcommand.", "Manages scripts."),
    container(
        Id::Function,
        "function",
        &FAMILY.rows([
            local(Id::FunctionDelete, "function|delete", exactly(3))
                .needs_groups()
                .flags(NOSCRIPT | WRITE)
                .tips(ON_ALL_SHARDS)
                .doc("7.0.0", "O(1)", "Deletes a library and its functions.")
                .args(&[string("library-name")]),
            local(Id::FunctionDump, "function|dump", exactly(2)).needs_groups().flags(NOSCRIPT).doc(
                "7.0.0",
                "O(N) where N is the number of functions",
                "Returns all libraries in a form that FUNCTION RESTORE takes.",
            ),
            local(Id::FunctionFlush, "function|flush", at_least(2))
                .needs_groups()
                .flags(NOSCRIPT | WRITE)
                .tips(ON_ALL_SHARDS)
                .doc("7.0.0", "O(N) where N is the number of functions deleted", "Deletes all libraries.")
                .args(FLUSH_MODE),
            help(Id::FunctionHelp, "function|help", "7.0.0"),
            local(Id::FunctionKill, "function|kill", exactly(2))
                .flags(NOSCRIPT | ALLOW_BUSY)
                .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
                .doc("7.0.0", "O(1)", "Ends a function that runs; it leaves nothing."),
            local(Id::FunctionList, "function|list", at_least(2))
                .needs_groups()
                .flags(NOSCRIPT)
                .tips(&["nondeterministic_output_order"])
                .doc(
                    "7.0.0",
                    "O(N) where N is the number of functions",
                    "Lists libraries and their functions.",
                )
                .args(&[
                    string("library-name-pattern").token("LIBRARYNAME").optional(),
                    word("withcode", "WITHCODE").optional(),
                ]),
            local(Id::FunctionLoad, "function|load", at_least(3))
                .needs_groups()
                .flags(NOSCRIPT | WRITE | DENYOOM)
                .tips(ON_ALL_SHARDS)
                .doc(
                    "7.0.0",
                    "O(1) (considering compilation time is redundant)",
                    "Loads a library into the whole cluster.",
                )
                .args(&[word("replace", "REPLACE").optional(), string("function-code")]),
            local(Id::FunctionRestore, "function|restore", at_least(3))
                .needs_groups()
                .flags(NOSCRIPT | WRITE | DENYOOM)
                .tips(ON_ALL_SHARDS)
                .doc(
                    "7.0.0",
                    "O(N) where N is the number of functions on the payload",
                    "Loads the libraries that FUNCTION DUMP returned.",
                )
                .args(&[
                    string("serialized-value"),
                    one_of(
                        "policy",
                        &[word("flush", "FLUSH"), word("append", "APPEND"), word("replace", "REPLACE")],
                    )
                    .optional(),
                ]),
            local(Id::FunctionStats, "function|stats", exactly(2))
                .needs_groups()
                .flags(NOSCRIPT | ALLOW_BUSY)
                .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
                .doc("7.0.0", "O(1)", "Counts libraries and functions."),
        ]),
    )
    .doc("7.0.0", "Depends on the subcommand.", "Manages libraries of functions."),
]);
