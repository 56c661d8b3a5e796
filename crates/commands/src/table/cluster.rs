//! The table rows of the cluster commands, which the proxy executes itself.

use crate::doc::{Group, block, integer, one_of, pattern, string, word};
use crate::flags::category;
use crate::flags::flag::{ADMIN, FAST, LOADING, NO_ASYNC_LOADING, NOSCRIPT, READONLY, STALE, WRITE};
use crate::keyspec::{key, key_flag::NOT_KEY};
use crate::spec::{Family, at_least, container, exactly, help, local};
use crate::{Id, Spec};

/// The command flags of the CLUSTER subcommands that change the topology.
const CHANGE: u32 = NO_ASYNC_LOADING | ADMIN | STALE;

const FAMILY: Family = Family { group: Group::Cluster, categories: 0 };

pub static ROWS: &[Spec] = &FAMILY.rows([
    local(Id::Asking, "asking", exactly(1)).flags(FAST).acl(category::CONNECTION).doc(
        "3.0.0",
        "O(1)",
        "Lets the next command pass to a slot that is being imported.",
    ),
    container(
        Id::Cluster,
        "cluster",
        &FAMILY.rows([
            local(Id::ClusterAddslots, "cluster|addslots", at_least(3))
                .flags(CHANGE)
                .doc("3.0.0", "O(N) where N is the number of slots", "Assigns slots to this node.")
                .args(&[integer("slot").multiple()]),
            local(Id::ClusterAddslotsrange, "cluster|addslotsrange", at_least(4))
                .flags(CHANGE)
                .doc("7.0.0", "O(N) where N is the number of slots", "Assigns ranges of slots to this node.")
                .args(&[block("range", &[integer("start-slot"), integer("end-slot")]).multiple()]),
            local(Id::ClusterBumpepoch, "cluster|bumpepoch", exactly(2))
                .flags(CHANGE)
                .tips(&["nondeterministic_output"])
                .doc("3.0.0", "O(1)", "Gives this node the highest config epoch."),
            local(Id::ClusterCancelslotmigrations, "cluster|cancelslotmigrations", exactly(2))
                .flags(CHANGE)
                .doc("9.0.0", "O(1)", "Ends moves of slots that are under way, which there never are."),
            local(Id::ClusterCountFailureReports, "cluster|count-failure-reports", exactly(3))
                .flags(ADMIN | LOADING | STALE)
                .tips(&["nondeterministic_output"])
                .doc("3.0.0", "O(1)", "Returns how many nodes hold a node for failed.")
                .args(&[string("node-id")]),
            local(Id::ClusterCountkeysinslot, "cluster|countkeysinslot", exactly(3))
                .flags(STALE)
                .doc("3.0.0", "O(N) where N is the number of keys in the slot", "Counts the keys of a slot.")
                .args(&[integer("slot")]),
            local(Id::ClusterDelslots, "cluster|delslots", at_least(3))
                .flags(CHANGE)
                .doc("3.0.0", "O(N) where N is the number of slots", "Takes slots from whoever owns them.")
                .args(&[integer("slot").multiple()]),
            local(Id::ClusterDelslotsrange, "cluster|delslotsrange", at_least(4))
                .flags(CHANGE)
                .doc(
                    "7.0.0",
                    "O(N) where N is the number of slots",
                    "Takes ranges of slots from whoever owns them.",
                )
                .args(&[block("range", &[integer("start-slot"), integer("end-slot")]).multiple()]),
            local(Id::ClusterFailover, "cluster|failover", at_least(2))
                .flags(CHANGE)
                .doc("3.0.0", "O(1)", "Makes this replica the master in place of its own.")
                .args(&[
                    one_of("options", &[word("force", "FORCE"), word("takeover", "TAKEOVER")]).optional()
                ]),
            local(Id::ClusterFlushslot, "cluster|flushslot", at_least(3))
                .flags(WRITE | ADMIN | NO_ASYNC_LOADING)
                .acl(category::KEYSPACE)
                .needs_groups()
                .doc("9.0.0", "O(1)", "Deletes the keys of a slot of this node.")
                .args(&[
                    integer("slot"),
                    one_of("flush-type", &[word("async", "ASYNC"), word("sync", "SYNC")]).optional(),
                ]),
            local(Id::ClusterFlushslots, "cluster|flushslots", exactly(2)).flags(CHANGE).doc(
                "3.0.0",
                "O(1)",
                "Takes all its slots from this node.",
            ),
            local(Id::ClusterForget, "cluster|forget", exactly(3))
                .flags(CHANGE)
                .doc("3.0.0", "O(1)", "Removes a node from the cluster.")
                .args(&[string("node-id")]),
            local(Id::ClusterGetkeysinslot, "cluster|getkeysinslot", exactly(4))
                .flags(STALE)
                .tips(&["nondeterministic_output"])
                .doc("3.0.0", "O(N) where N is the number of keys asked for", "Lists keys of a slot.")
                .args(&[integer("slot"), integer("count")]),
            local(Id::ClusterGetslotmigrations, "cluster|getslotmigrations", exactly(2)).flags(CHANGE).doc(
                "9.0.0",
                "O(N) where N is the number of moves",
                "Lists the last moves of slots that this node was asked for.",
            ),
            help(Id::ClusterHelp, "cluster|help", "5.0.0"),
            local(Id::ClusterInfo, "cluster|info", exactly(2))
                .flags(LOADING | STALE)
                .tips(&["nondeterministic_output"])
                .doc("3.0.0", "O(1)", "Returns the state of the cluster as this node sees it."),
            local(Id::ClusterKeyslot, "cluster|keyslot", exactly(3))
                .flags(LOADING | STALE)
                .doc("3.0.0", "O(N) in the length of the key", "Returns the slot of a key.")
                .args(&[string("key")]),
            local(Id::ClusterLinks, "cluster|links", exactly(2))
                .flags(LOADING | STALE)
                .tips(&["nondeterministic_output"])
                .doc("7.0.0", "O(N) where N is the number of nodes", "Describes the links to other nodes."),
            local(Id::ClusterMeet, "cluster|meet", at_least(4))
                .flags(CHANGE)
                .doc("3.0.0", "O(1)", "Joins this node and another into one cluster.")
                .args(&[
                    string("ip"),
                    integer("port"),
                    integer("cluster-bus-port").since("4.0.0").optional(),
                ]),
            local(Id::ClusterMetaraft, "cluster|metaraft", at_least(3))
                .flags(ADMIN | STALE)
                .tips(&["nondeterministic_output"])
                .doc(
                    "0.1.0",
                    "O(N) where N is the number of meta nodes",
                    "Looks at and changes the members of the meta service.",
                )
                .args(&[string("action"), string("argument").optional().multiple()]),
            local(Id::ClusterMigrateslots, "cluster|migrateslots", at_least(4))
                .flags(CHANGE)
                .doc("9.0.0", "O(N) where N is the number of slots", "Moves slots of this node to others.")
                .args(&[block(
                    "migration-group",
                    &[
                        word("slotsrange-token", "SLOTSRANGE"),
                        block("range", &[integer("start-slot"), integer("end-slot")]).multiple(),
                        word("node-token", "NODE"),
                        string("node-id"),
                    ],
                )
                .multiple()]),
            local(Id::ClusterMigration, "cluster|migration", at_least(4))
                .flags(CHANGE)
                .doc(
                    "8.4.0",
                    "O(N) where N is the number of slots",
                    "Moves slots to this node, and tells of such moves.",
                )
                .args(&[one_of(
                    "subcommand",
                    &[
                        block("import", &[integer("start-slot"), integer("end-slot")])
                            .token("IMPORT")
                            .multiple(),
                        one_of("cancel", &[string("task-id").token("ID"), word("all", "ALL")])
                            .token("CANCEL"),
                        one_of("status", &[string("task-id").token("ID"), word("all", "ALL")])
                            .token("STATUS"),
                    ],
                )]),
            local(Id::ClusterMyid, "cluster|myid", exactly(2)).flags(LOADING | STALE).doc(
                "3.0.0",
                "O(1)",
                "Returns the id of this node.",
            ),
            local(Id::ClusterMyshardid, "cluster|myshardid", exactly(2))
                .flags(LOADING | STALE)
                .tips(&["nondeterministic_output"])
                .doc("7.2.0", "O(1)", "Returns the id of this node's shard."),
            local(Id::ClusterNodes, "cluster|nodes", exactly(2))
                .flags(LOADING | STALE)
                .tips(&["nondeterministic_output"])
                .doc("3.0.0", "O(N) where N is the number of nodes", "Describes all nodes of the cluster."),
            local(Id::ClusterReplicas, "cluster|replicas", exactly(3))
                .flags(ADMIN | LOADING | STALE)
                .tips(&["nondeterministic_output"])
                .doc("5.0.0", "O(N) where N is the number of replicas", "Describes the replicas of a node.")
                .args(&[string("node-id")]),
            local(Id::ClusterReplicate, "cluster|replicate", at_least(3))
                .flags(CHANGE)
                .doc("3.0.0", "O(1)", "Makes this node a replica of a master.")
                .args(&[one_of(
                    "args",
                    &[
                        string("node-id"),
                        block("no-one", &[word("no", "NO"), word("one", "ONE")]).since("9.0.0"),
                    ],
                )]),
            local(Id::ClusterReset, "cluster|reset", at_least(2))
                .flags(ADMIN | STALE | NOSCRIPT)
                .doc(
                    "3.0.0",
                    "O(N) where N is the number of known nodes",
                    "Takes this node out of its cluster.",
                )
                .args(&[one_of("reset-type", &[word("hard", "HARD"), word("soft", "SOFT")]).optional()]),
            local(Id::ClusterSaveconfig, "cluster|saveconfig", exactly(2)).flags(CHANGE).doc(
                "3.0.0",
                "O(1)",
                "Returns once the topology is durable, which it always is.",
            ),
            local(Id::ClusterSetConfigEpoch, "cluster|set-config-epoch", exactly(3))
                .flags(CHANGE)
                .doc("3.0.0", "O(1)", "Sets the config epoch of a node that knows no other.")
                .args(&[integer("config-epoch")]),
            local(Id::ClusterSetslot, "cluster|setslot", at_least(4))
                .flags(CHANGE)
                .doc("3.0.0", "O(1)", "Sets how a slot is assigned, or that it is migrating.")
                .args(&[
                    integer("slot"),
                    one_of(
                        "subcommand",
                        &[
                            string("importing").display("node-id").token("IMPORTING"),
                            string("migrating").display("node-id").token("MIGRATING"),
                            string("node").display("node-id").token("NODE"),
                            word("stable", "STABLE"),
                        ],
                    ),
                    integer("timeout").token("TIMEOUT").since("8.0.0").optional(),
                ]),
            local(Id::ClusterShards, "cluster|shards", exactly(2))
                .flags(LOADING | STALE)
                .tips(&["nondeterministic_output"])
                .doc(
                    "7.0.0",
                    "O(N) where N is the number of nodes",
                    "Describes which nodes serve which slots.",
                ),
            local(Id::ClusterSlaves, "cluster|slaves", exactly(3))
                .flags(ADMIN | LOADING | STALE)
                .tips(&["nondeterministic_output"])
                .doc("3.0.0", "O(N) where N is the number of replicas", "Describes the replicas of a node.")
                .deprecated("5.0.0", "`CLUSTER REPLICAS`")
                .args(&[string("node-id")]),
            local(Id::ClusterSlotStats, "cluster|slot-stats", at_least(4))
                .flags(LOADING | STALE)
                .tips(&["nondeterministic_output", "request_policy:all_shards"])
                .needs_groups()
                .doc(
                    "8.2.0",
                    "O(N) where N is the number of slots",
                    "Counts the keys of each slot of this node.",
                )
                .args(&[one_of(
                    "filter",
                    &[
                        block("slotsrange", &[integer("start-slot"), integer("end-slot")])
                            .token("SLOTSRANGE"),
                        block(
                            "orderby",
                            &[
                                string("metric"),
                                integer("limit").token("LIMIT").optional(),
                                one_of("order", &[word("asc", "ASC"), word("desc", "DESC")]).optional(),
                            ],
                        )
                        .token("ORDERBY"),
                    ],
                )]),
            local(Id::ClusterSlots, "cluster|slots", exactly(2))
                .flags(LOADING | STALE)
                .tips(&["nondeterministic_output"])
                .doc(
                    "3.0.0",
                    "O(N) where N is the number of nodes",
                    "Describes which nodes serve which slots, range by range.",
                )
                .deprecated("7.0.0", "`CLUSTER SHARDS`"),
        ]),
    )
    .doc("3.0.0", "Depends on the subcommand.", "Looks at and changes the cluster."),
    local(Id::Clusterscan, "clusterscan", at_least(2))
        .flags(READONLY)
        .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"])
        .keys(&[key(1, NOT_KEY)])
        .acl(category::KEYSPACE)
        .needs_groups()
        .doc(
            "9.1.0",
            "O(N) where N is the number of keys that one call visits",
            "Iterates over the keys of the whole cluster.",
        )
        .args(&[
            string("cursor"),
            pattern("match-pattern").token("MATCH").optional(),
            integer("count").token("COUNT").optional(),
            string("type").token("TYPE").optional(),
            integer("slot").token("SLOT").optional(),
        ]),
    local(Id::Readonly, "readonly", exactly(1)).flags(FAST | LOADING | STALE).acl(category::CONNECTION).doc(
        "3.0.0",
        "O(1)",
        "Allows reads from replicas on the connection.",
    ),
    local(Id::Readwrite, "readwrite", exactly(1))
        .flags(FAST | LOADING | STALE)
        .acl(category::CONNECTION)
        .doc("3.0.0", "O(1)", "Ends READONLY."),
]);
