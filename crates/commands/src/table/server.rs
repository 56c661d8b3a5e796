//! The table rows of server commands such as COMMAND, CONFIG and INFO. The proxy executes all of them except
//! MEMORY USAGE.

use crate::doc::{Group, block, integer, key_arg, one_of, pattern, string, word};
use crate::flags::category;
use crate::flags::flag::{ADMIN, FAST, LOADING, NOSCRIPT, STALE};
use crate::handler::keyspace;
use crate::keyspec::key;
use crate::keyspec::key_flag::RO;
use crate::spec::{Family, at_least, container, exactly, help, local, read};
use crate::{Id, Spec};

const FAMILY: Family = Family { group: Group::Server, categories: 0 };

pub static ROWS: &[Spec] = &FAMILY.rows([
    local(Id::Command, "command", at_least(1))
        .subcommands(COMMAND)
        .flags(LOADING | STALE)
        .acl(category::CONNECTION)
        .tips(&["nondeterministic_output_order"])
        .doc("2.8.13", "O(N) where N is the number of commands", "Describes all commands."),
    container(
        Id::Commandlog,
        "commandlog",
        &FAMILY.rows([
            local(Id::CommandlogGet, "commandlog|get", exactly(4))
                .flags(ADMIN | LOADING | STALE)
                .tips(&["request_policy:all_nodes", "nondeterministic_output"])
                .doc(
                    "8.1.0",
                    "O(N) where N is the number of entries",
                    "Returns the latest slow or large commands.",
                )
                .args(&[
                    integer("count"),
                    one_of(
                        "type",
                        &[
                            word("slow", "SLOW"),
                            word("large-request", "LARGE-REQUEST"),
                            word("large-reply", "LARGE-REPLY"),
                        ],
                    ),
                ]),
            help(Id::CommandlogHelp, "commandlog|help", "8.1.0"),
            local(Id::CommandlogLen, "commandlog|len", exactly(3))
                .flags(ADMIN | LOADING | STALE)
                .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"])
                .doc("8.1.0", "O(1)", "Counts the entries of a log.")
                .args(&[one_of(
                    "type",
                    &[
                        word("slow", "SLOW"),
                        word("large-request", "LARGE-REQUEST"),
                        word("large-reply", "LARGE-REPLY"),
                    ],
                )]),
            local(Id::CommandlogReset, "commandlog|reset", exactly(3))
                .flags(ADMIN | LOADING | STALE)
                .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .doc("8.1.0", "O(N) where N is the number of entries", "Empties a log.")
                .args(&[one_of(
                    "type",
                    &[
                        word("slow", "SLOW"),
                        word("large-request", "LARGE-REQUEST"),
                        word("large-reply", "LARGE-REPLY"),
                    ],
                )]),
        ]),
    )
    .doc(
        "8.1.0",
        "Depends on the subcommand.",
        "Looks at the logs of slow commands, large requests and large replies.",
    ),
    container(
        Id::Config,
        "config",
        &FAMILY.rows([
            local(Id::ConfigGet, "config|get", at_least(3))
                .flags(ADMIN | NOSCRIPT | LOADING | STALE)
                .doc(
                    "2.0.0",
                    "O(N) where N is the number of settings",
                    "Returns the settings whose names match the patterns.",
                )
                .args(&[string("parameter").multiple()]),
            help(Id::ConfigHelp, "config|help", "5.0.0"),
            local(Id::ConfigResetstat, "config|resetstat", exactly(2))
                .flags(ADMIN | NOSCRIPT | LOADING | STALE)
                .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .doc("2.0.0", "O(1)", "Sets the statistics of INFO back to zero."),
            local(Id::ConfigRewrite, "config|rewrite", exactly(2))
                .flags(ADMIN | NOSCRIPT | LOADING | STALE)
                .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .doc("2.8.0", "O(1)", "Writes the settings to the configuration file."),
            local(Id::ConfigSet, "config|set", at_least(4))
                .flags(ADMIN | NOSCRIPT | LOADING | STALE)
                .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .doc("2.0.0", "O(N) where N is the number of settings", "Changes settings while running.")
                .args(&[block("data", &[string("parameter"), string("value")]).multiple()]),
        ]),
    )
    .doc("2.0.0", "Depends on the subcommand.", "Reads and changes the configuration of this node."),
    container(
        Id::Hotkeys,
        "hotkeys",
        &FAMILY.rows([
            local(Id::HotkeysGet, "hotkeys|get", exactly(2))
                .flags(ADMIN | NOSCRIPT)
                .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"])
                .doc(
                    "8.6.0",
                    "O(N log N) where N is the number of tracked keys",
                    "Returns the keys that took the most time and traffic.",
                ),
            help(Id::HotkeysHelp, "hotkeys|help", "8.6.1"),
            local(Id::HotkeysReset, "hotkeys|reset", exactly(2))
                .flags(ADMIN | NOSCRIPT)
                .tips(&["request_policy:special"])
                .doc("8.6.0", "O(1)", "Discards the results."),
            local(Id::HotkeysStart, "hotkeys|start", at_least(2))
                .flags(ADMIN | NOSCRIPT)
                .tips(&["request_policy:special"])
                .doc("8.6.0", "O(1)", "Starts to track the keys of the commands that this node receives.")
                .args(&[
                    block(
                        "metrics",
                        &[integer("count"), word("cpu", "CPU").optional(), word("net", "NET").optional()],
                    )
                    .token("METRICS"),
                    integer("k").token("COUNT").optional(),
                    integer("seconds").token("DURATION").optional(),
                    integer("ratio").token("SAMPLE").optional(),
                    block("slots", &[integer("count"), integer("slot").multiple()]).token("SLOTS").optional(),
                ]),
            local(Id::HotkeysStop, "hotkeys|stop", exactly(2))
                .flags(ADMIN | NOSCRIPT)
                .tips(&["request_policy:special"])
                .doc("8.6.0", "O(1)", "Stops tracking, and keeps the results."),
        ]),
    )
    .doc("8.6.0", "Depends on the subcommand.", "Finds the most used keys."),
    local(Id::Info, "info", at_least(1))
        .flags(LOADING | STALE)
        .acl(category::DANGEROUS)
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .doc("1.0.0", "O(1)", "Returns figures about this node and the cluster.")
        .args(&[string("section").optional().multiple()]),
    container(
        Id::Latency,
        "latency",
        &FAMILY.rows([
            local(Id::LatencyDoctor, "latency|doctor", exactly(2))
                .flags(ADMIN | NOSCRIPT | LOADING | STALE)
                .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
                .doc("2.8.13", "O(1)", "Returns a report on latencies for people."),
            local(Id::LatencyGraph, "latency|graph", exactly(3))
                .flags(ADMIN | NOSCRIPT | LOADING | STALE)
                .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
                .doc("2.8.13", "O(1)", "Draws the latencies of an event.")
                .args(&[string("event")]),
            help(Id::LatencyHelp, "latency|help", "2.8.13"),
            local(Id::LatencyHistogram, "latency|histogram", at_least(2))
                .flags(ADMIN | NOSCRIPT | LOADING | STALE)
                .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
                .doc(
                    "7.0.0",
                    "O(N) where N is the number of commands",
                    "Returns how the latencies of commands are distributed.",
                )
                .args(&[string("COMMAND").optional().multiple()]),
            local(Id::LatencyHistory, "latency|history", exactly(3))
                .flags(ADMIN | NOSCRIPT | LOADING | STALE)
                .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
                .doc("2.8.13", "O(1)", "Returns the latency samples of an event.")
                .args(&[string("event")]),
            local(Id::LatencyLatest, "latency|latest", exactly(2))
                .flags(ADMIN | NOSCRIPT | LOADING | STALE)
                .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
                .doc("2.8.13", "O(1)", "Returns the latest latency sample of each event."),
            local(Id::LatencyReset, "latency|reset", at_least(2))
                .flags(ADMIN | NOSCRIPT | LOADING | STALE)
                .tips(&["request_policy:all_nodes", "response_policy:agg_sum"])
                .doc("2.8.13", "O(1)", "Forgets latency samples.")
                .args(&[string("event").optional().multiple()]),
        ]),
    )
    .doc("2.8.13", "Depends on the subcommand.", "Looks at latencies."),
    local(Id::Debug, "debug", at_least(2))
        .flags(ADMIN | NOSCRIPT | LOADING | STALE)
        .doc("1.0.0", "O(1)", "For Redis's own tests; refused.")
        .system(),
    container(
        Id::Memory,
        "memory",
        &FAMILY.rows([
            local(Id::MemoryDoctor, "memory|doctor", exactly(2))
                .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
                .doc("4.0.0", "O(1)", "Returns a report on memory for people."),
            help(Id::MemoryHelp, "memory|help", "4.0.0"),
            local(Id::MemoryMallocStats, "memory|malloc-stats", exactly(2))
                .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
                .doc("4.0.0", "O(1)", "Returns what the allocator tells about itself."),
            local(Id::MemoryPurge, "memory|purge", exactly(2))
                .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
                .doc("4.0.0", "O(1)", "Asks the allocator to give memory back; it does so anyway."),
            local(Id::MemoryStats, "memory|stats", exactly(2))
                .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
                .doc("4.0.0", "O(1)", "Returns how much memory this node uses."),
            read(Id::MemoryUsage, "memory|usage", at_least(3), &[key(2, RO)], keyspace::usage)
                .doc(
                    "4.0.0",
                    "O(N) where N is the number of samples",
                    "Estimates how many bytes are stored for a key and its value.",
                )
                .args(&[key_arg("key", 0), integer("count").token("SAMPLES").optional()]),
        ]),
    )
    .doc("4.0.0", "Depends on the subcommand.", "Looks at the use of memory."),
    local(Id::Monitor, "monitor", exactly(1)).flags(ADMIN | NOSCRIPT | LOADING | STALE).doc(
        "1.0.0",
        "",
        "Streams all commands that this node executes.",
    ),
    container(
        Id::Slowlog,
        "slowlog",
        &FAMILY.rows([
            local(Id::SlowlogGet, "slowlog|get", at_least(2))
                .flags(ADMIN | LOADING | STALE)
                .tips(&["request_policy:all_nodes", "nondeterministic_output"])
                .doc("2.2.12", "O(N) where N is the number of entries", "Returns the latest slow commands.")
                .args(&[integer("count").optional()]),
            help(Id::SlowlogHelp, "slowlog|help", "6.2.0"),
            local(Id::SlowlogLen, "slowlog|len", exactly(2))
                .flags(ADMIN | LOADING | STALE)
                .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"])
                .doc("2.2.12", "O(1)", "Counts the recorded slow commands."),
            local(Id::SlowlogReset, "slowlog|reset", exactly(2))
                .flags(ADMIN | LOADING | STALE)
                .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .doc(
                    "2.2.12",
                    "O(N) where N is the number of entries",
                    "Forgets the recorded slow commands.",
                ),
        ]),
    )
    .doc("2.2.12", "Depends on the subcommand.", "Looks at slow commands."),
    local(Id::Time, "time", exactly(1)).flags(LOADING | STALE | FAST).tips(&["nondeterministic_output"]).doc(
        "2.6.0",
        "O(1)",
        "Returns the time of this node.",
    ),
]);

/// The subcommands of COMMAND.
const COMMAND: &[Spec] = &Family { categories: category::CONNECTION, ..FAMILY }.rows([
    local(Id::CommandCount, "command|count", exactly(2)).flags(LOADING | STALE).doc(
        "2.8.13",
        "O(1)",
        "Counts the commands.",
    ),
    local(Id::CommandDocs, "command|docs", at_least(2))
        .flags(LOADING | STALE)
        .tips(&["nondeterministic_output_order"])
        .doc("7.0.0", "O(N) where N is the number of commands asked for", "Documents commands.")
        .args(&[string("command-name").optional().multiple()]),
    local(Id::CommandGetkeys, "command|getkeys", at_least(3))
        .flags(LOADING | STALE)
        .doc("2.8.13", "O(N) where N is the number of arguments", "Finds the keys in a command.")
        .args(&[string("command"), string("arg").optional().multiple()]),
    local(Id::CommandGetkeysandflags, "command|getkeysandflags", at_least(3))
        .flags(LOADING | STALE)
        .doc(
            "7.0.0",
            "O(N) where N is the number of arguments",
            "Finds the keys in a command and tells how they are used.",
        )
        .args(&[string("command"), string("arg").optional().multiple()]),
    help(Id::CommandHelp, "command|help", "5.0.0"),
    local(Id::CommandInfo, "command|info", at_least(2))
        .flags(LOADING | STALE)
        .tips(&["nondeterministic_output_order"])
        .doc("2.8.13", "O(N) where N is the number of commands asked for", "Describes commands.")
        .args(&[string("command-name").optional().multiple()]),
    local(Id::CommandList, "command|list", at_least(2))
        .flags(LOADING | STALE)
        .tips(&["nondeterministic_output_order"])
        .doc("7.0.0", "O(N) where N is the number of commands", "Lists the names of commands.")
        .args(&[one_of(
            "filterby",
            &[
                string("module-name").token("MODULE"),
                string("category").token("ACLCAT"),
                pattern("pattern").token("PATTERN"),
            ],
        )
        .token("FILTERBY")
        .optional()]),
]);
