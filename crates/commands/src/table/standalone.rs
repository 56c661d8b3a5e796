//! The table rows of commands that apply only to a standalone Redis: persistence, replication and modules.
//!
//! The cluster persists and replicates every write on its own, so the proxy refuses these commands with
//! Redis's error texts or replies without doing anything. SYNC, PSYNC and REPLCONF serve `redis-cli --rdb`,
//! and BGSAVE, SAVE and LASTSAVE stand for backups.

use crate::doc::{Group, block, integer, one_of, string, word};
use crate::flags::category;
use crate::flags::flag::{
    ADMIN, ALLOW_BUSY, FAST, LOADING, NO_ASYNC_LOADING, NO_MULTI, NOSCRIPT, READONLY, STALE,
};
use crate::spec::{Family, at_least, container, exactly, help, local};
use crate::{Id, Spec};

const STANDALONE_ADMIN: u32 = NO_ASYNC_LOADING | ADMIN | NOSCRIPT;

const FAMILY: Family = Family { group: Group::Server, categories: 0 };

pub static ROWS: &[Spec] = &FAMILY.rows([
    local(Id::Bgrewriteaof, "bgrewriteaof", exactly(1)).flags(STANDALONE_ADMIN).doc(
        "1.0.0",
        "O(1)",
        "Does nothing: there is no append-only file.",
    ),
    local(Id::Bgsave, "bgsave", at_least(1))
        .flags(STANDALONE_ADMIN)
        .doc("1.0.0", "O(1)", "Starts a backup of the cluster, if it has an archive.")
        .args(&[one_of(
            "operation",
            &[word("schedule", "SCHEDULE").since("3.2.2"), word("cancel", "CANCEL").since("8.1.0")],
        )
        .optional()]),
    local(Id::Failover, "failover", at_least(1))
        .flags(ADMIN | NOSCRIPT | STALE)
        .doc("6.2.0", "O(1)", "Refused: the cluster fails over by itself.")
        .args(&[
            block("target", &[string("host"), integer("port"), word("force", "FORCE").optional()])
                .token("TO")
                .optional(),
            word("abort", "ABORT").optional(),
            integer("milliseconds").token("TIMEOUT").optional(),
        ]),
    local(Id::Lastsave, "lastsave", exactly(1))
        .flags(LOADING | STALE | FAST)
        .acl(category::ADMIN | category::DANGEROUS)
        .tips(&["nondeterministic_output"])
        .doc("1.0.0", "O(1)", "Returns the time of the last backup, or without an archive the present time."),
    local(Id::Sentinel, "sentinel", at_least(2))
        .flags(NOSCRIPT | LOADING | STALE | ALLOW_BUSY)
        .acl(category::CONNECTION)
        .doc(
            "2.8.4",
            "O(N) where N is the number of proxies",
            "Names the proxy to connect to, as a Sentinel does.",
        )
        .args(&[string("subcommand"), string("name").optional()]),
    local(Id::Lolwut, "lolwut", at_least(1))
        .flags(READONLY | FAST)
        .doc("5.0.0", "", "Returns the version of Redis that this is compatible with.")
        .args(&[integer("version").token("VERSION").optional()]),
    container(
        Id::Module,
        "module",
        &FAMILY.rows([
            help(Id::ModuleHelp, "module|help", "5.0.0"),
            local(Id::ModuleList, "module|list", exactly(2))
                .flags(ADMIN | NOSCRIPT)
                .tips(&["nondeterministic_output_order"])
                .doc(
                    "4.0.0",
                    "O(N) where N is the number of loaded modules",
                    "Lists the loaded modules: none.",
                ),
            local(Id::ModuleLoad, "module|load", at_least(3))
                .flags(STANDALONE_ADMIN)
                .doc("4.0.0", "O(1)", "Refused: there are no modules.")
                .args(&[string("path"), string("arg").optional().multiple()]),
            local(Id::ModuleLoadex, "module|loadex", at_least(3))
                .flags(STANDALONE_ADMIN)
                .doc("7.0.0", "O(1)", "Refused: there are no modules.")
                .args(&[
                    string("path"),
                    block("configs", &[string("name"), string("value")])
                        .token("CONFIG")
                        .optional()
                        .multiple()
                        .multiple_token(),
                    string("args").token("ARGS").optional().multiple(),
                ]),
            local(Id::ModuleUnload, "module|unload", exactly(3))
                .flags(STANDALONE_ADMIN)
                .doc("4.0.0", "O(1)", "Refused: there are no modules.")
                .args(&[string("name")]),
        ]),
    )
    .doc("4.0.0", "Depends on the subcommand.", "Looks at modules."),
    local(Id::Psync, "psync", at_least(3))
        .flags(STANDALONE_ADMIN | NO_MULTI)
        .doc("2.8.0", "O(N) in the size of all data", "Sends an RDB file, as SYNC does.")
        .args(&[string("replicationid"), integer("offset")]),
    local(Id::Replconf, "replconf", at_least(1)).flags(ADMIN | NOSCRIPT | LOADING | STALE | ALLOW_BUSY).doc(
        "3.0.0",
        "O(1)",
        "Sets the options of a following SYNC or PSYNC.",
    ),
    local(Id::Replicaof, "replicaof", exactly(3))
        .flags(STANDALONE_ADMIN | STALE)
        .doc("5.0.0", "O(1)", "Makes the cluster follow a Redis, or ends that.")
        .args(&[MASTER]),
    local(Id::MiraftImport, "miraft.import", at_least(2))
        .flags(ADMIN | NOSCRIPT | NO_MULTI)
        .needs_groups()
        .doc("8.0.0", "Depends on the step.", "Executes a step of `miraft import`."),
    local(Id::MiraftStandby, "miraft.standby", exactly(2))
        .flags(ADMIN | NOSCRIPT | NO_MULTI)
        .needs_groups()
        .doc(
            "8.0.0",
            "O(N) where N is the size of the reply.",
            "Gives a standby the next writes, and the users.",
        ),
    local(Id::MiraftChanges, "miraft.changes", at_least(2))
        .flags(ADMIN | NOSCRIPT | NO_MULTI)
        .needs_groups()
        .doc("8.0.0", "O(1)", "Turns the change stream on or off, or returns its cursor."),
    local(Id::Role, "role", exactly(1))
        .flags(NOSCRIPT | LOADING | STALE | FAST)
        .acl(category::ADMIN | category::DANGEROUS)
        .doc("2.8.12", "O(1)", "Returns the part that this node has in replication."),
    local(Id::Save, "save", exactly(1)).flags(STANDALONE_ADMIN | NO_MULTI).doc(
        "1.0.0",
        "O(1)",
        "Makes a backup of the cluster, if it has an archive.",
    ),
    local(Id::Shutdown, "shutdown", at_least(1))
        .flags(ADMIN | NOSCRIPT | LOADING | STALE | NO_MULTI | ALLOW_BUSY)
        .doc("1.0.0", "O(1)", "Refused: who started a process stops it.")
        .args(&[
            one_of("save-selector", &[word("nosave", "NOSAVE"), word("save", "SAVE")]).optional(),
            word("now", "NOW").optional().since("7.0.0"),
            word("force", "FORCE").optional().since("7.0.0"),
            word("abort", "ABORT").optional().since("7.0.0"),
        ]),
    local(Id::Slaveof, "slaveof", exactly(3))
        .flags(STANDALONE_ADMIN | STALE)
        .doc("1.0.0", "O(1)", "Makes the cluster follow a Redis, or ends that.")
        .deprecated("5.0.0", "`REPLICAOF`")
        .args(&[MASTER]),
    local(Id::Sync, "sync", exactly(1)).flags(STANDALONE_ADMIN | NO_MULTI).doc(
        "1.0.0",
        "O(N) in the size of all data",
        "Sends an RDB file of the whole cluster, for `redis-cli --rdb`.",
    ),
]);

const MASTER: crate::doc::Arg = one_of(
    "args",
    &[
        block("host-port", &[string("host"), integer("port")]),
        block("no-one", &[word("no", "NO"), word("one", "ONE")]),
    ],
);
