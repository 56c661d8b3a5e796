//! The table rows of the cluster commands, which the proxy executes itself.

use crate::doc::{Group, block, integer, one_of, string, word};
use crate::flags::category;
use crate::flags::flag::{ADMIN, FAST, LOADING, NO_ASYNC_LOADING, NOSCRIPT, STALE};
use crate::spec::{apart, at_least, container, exactly, later, local};
use crate::{ApartCommand, Id, LaterCommand, ProxyCommand, Spec};

/// The command flags of the CLUSTER subcommands that change the topology.
const CHANGE: u32 = NO_ASYNC_LOADING | ADMIN | STALE;

pub static ROWS: &[Spec] = &[
    local(Id::Asking, "asking", exactly(1), ProxyCommand::Asking).flags(FAST).acl(category::CONNECTION).doc(
        Group::Cluster,
        "3.0.0",
        "O(1)",
        "Lets the next command pass to a slot that is being imported.",
    ),
    container(
        Id::Cluster,
        "cluster",
        &[
            apart(Id::ClusterAddslots, "cluster|addslots", at_least(3), ApartCommand::ClusterChange)
                .flags(CHANGE)
                .doc(
                    Group::Cluster,
                    "3.0.0",
                    "O(N) where N is the number of slots",
                    "Assigns slots to this node.",
                )
                .args(&[integer("slot").multiple()]),
            apart(
                Id::ClusterAddslotsrange,
                "cluster|addslotsrange",
                at_least(4),
                ApartCommand::ClusterChange,
            )
            .flags(CHANGE)
            .doc(
                Group::Cluster,
                "7.0.0",
                "O(N) where N is the number of slots",
                "Assigns ranges of slots to this node.",
            )
            .args(&[block("range", &[integer("start-slot"), integer("end-slot")]).multiple()]),
            apart(Id::ClusterBumpepoch, "cluster|bumpepoch", exactly(2), ApartCommand::ClusterChange)
                .flags(CHANGE)
                .tips(&["nondeterministic_output"])
                .doc(Group::Cluster, "3.0.0", "O(1)", "Gives this node the highest config epoch."),
            apart(
                Id::ClusterCancelslotmigrations,
                "cluster|cancelslotmigrations",
                exactly(2),
                ApartCommand::ClusterMigration,
            )
            .flags(CHANGE)
            .doc(
                Group::Cluster,
                "9.0.0",
                "O(1)",
                "Ends moves of slots that are under way, which there never are.",
            ),
            later(
                Id::ClusterCountFailureReports,
                "cluster|count-failure-reports",
                exactly(3),
                LaterCommand::ClusterQuestion,
            )
            .flags(ADMIN | STALE)
            .tips(&["nondeterministic_output"])
            .doc(Group::Cluster, "3.0.0", "O(1)", "Answers how many nodes hold a node for failed.")
            .args(&[string("node-id")]),
            later(
                Id::ClusterCountkeysinslot,
                "cluster|countkeysinslot",
                exactly(3),
                LaterCommand::ClusterQuestion,
            )
            .flags(STALE)
            .doc(
                Group::Cluster,
                "3.0.0",
                "O(N) where N is the number of keys in the slot",
                "Counts the keys of a slot.",
            )
            .args(&[integer("slot")]),
            apart(Id::ClusterDelslots, "cluster|delslots", at_least(3), ApartCommand::ClusterChange)
                .flags(CHANGE)
                .doc(
                    Group::Cluster,
                    "3.0.0",
                    "O(N) where N is the number of slots",
                    "Takes slots from whoever owns them.",
                )
                .args(&[integer("slot").multiple()]),
            apart(
                Id::ClusterDelslotsrange,
                "cluster|delslotsrange",
                at_least(4),
                ApartCommand::ClusterChange,
            )
            .flags(CHANGE)
            .doc(
                Group::Cluster,
                "7.0.0",
                "O(N) where N is the number of slots",
                "Takes ranges of slots from whoever owns them.",
            )
            .args(&[block("range", &[integer("start-slot"), integer("end-slot")]).multiple()]),
            apart(Id::ClusterFailover, "cluster|failover", at_least(2), ApartCommand::ClusterChange)
                .flags(CHANGE)
                .doc(Group::Cluster, "3.0.0", "O(1)", "Makes this replica the master in place of its own.")
                .args(&[
                    one_of("options", &[word("force", "FORCE"), word("takeover", "TAKEOVER")]).optional()
                ]),
            apart(Id::ClusterFlushslots, "cluster|flushslots", exactly(2), ApartCommand::ClusterChange)
                .flags(CHANGE)
                .doc(Group::Cluster, "3.0.0", "O(1)", "Takes all its slots from this node."),
            apart(Id::ClusterForget, "cluster|forget", exactly(3), ApartCommand::ClusterChange)
                .flags(CHANGE)
                .doc(Group::Cluster, "3.0.0", "O(1)", "Removes a node from the cluster.")
                .args(&[string("node-id")]),
            later(
                Id::ClusterGetkeysinslot,
                "cluster|getkeysinslot",
                exactly(4),
                LaterCommand::ClusterQuestion,
            )
            .flags(STALE)
            .tips(&["nondeterministic_output"])
            .doc(
                Group::Cluster,
                "3.0.0",
                "O(N) where N is the number of keys asked for",
                "Lists keys of a slot.",
            )
            .args(&[integer("slot"), integer("count")]),
            apart(
                Id::ClusterGetslotmigrations,
                "cluster|getslotmigrations",
                exactly(2),
                ApartCommand::ClusterMigration,
            )
            .flags(CHANGE)
            .doc(
                Group::Cluster,
                "9.0.0",
                "O(N) where N is the number of moves",
                "Lists the last moves of slots that this node was asked for.",
            ),
            local(Id::ClusterHelp, "cluster|help", exactly(2), ProxyCommand::Help)
                .flags(LOADING | STALE)
                .doc(Group::Cluster, "5.0.0", "O(1)", "Lists the subcommands."),
            later(Id::ClusterInfo, "cluster|info", exactly(2), LaterCommand::ClusterQuestion)
                .flags(STALE)
                .tips(&["nondeterministic_output"])
                .doc(
                    Group::Cluster,
                    "3.0.0",
                    "O(1)",
                    "Answers the state of the cluster as this node sees it.",
                ),
            later(Id::ClusterKeyslot, "cluster|keyslot", exactly(3), LaterCommand::ClusterQuestion)
                .flags(STALE)
                .doc(Group::Cluster, "3.0.0", "O(N) in the length of the key", "Answers the slot of a key.")
                .args(&[string("key")]),
            later(Id::ClusterLinks, "cluster|links", exactly(2), LaterCommand::ClusterQuestion)
                .flags(STALE)
                .tips(&["nondeterministic_output"])
                .doc(
                    Group::Cluster,
                    "7.0.0",
                    "O(N) where N is the number of nodes",
                    "Describes the links to other nodes.",
                ),
            apart(Id::ClusterMeet, "cluster|meet", at_least(4), ApartCommand::ClusterChange)
                .flags(CHANGE)
                .doc(Group::Cluster, "3.0.0", "O(1)", "Joins this node and another into one cluster.")
                .args(&[
                    string("ip"),
                    integer("port"),
                    integer("cluster-bus-port").since("4.0.0").optional(),
                ]),
            apart(Id::ClusterMetaraft, "cluster|metaraft", at_least(3), ApartCommand::ClusterMetaRaft)
                .flags(ADMIN | STALE)
                .tips(&["nondeterministic_output"])
                .doc(
                    Group::Cluster,
                    "0.1.0",
                    "O(N) where N is the number of meta nodes",
                    "Looks at and changes the members of the meta service.",
                )
                .args(&[string("action"), string("argument").optional().multiple()]),
            apart(
                Id::ClusterMigrateslots,
                "cluster|migrateslots",
                at_least(4),
                ApartCommand::ClusterMigration,
            )
            .flags(CHANGE)
            .doc(
                Group::Cluster,
                "9.0.0",
                "O(N) where N is the number of slots",
                "Moves slots of this node to others.",
            )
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
            apart(Id::ClusterMigration, "cluster|migration", at_least(4), ApartCommand::ClusterMigration)
                .flags(CHANGE)
                .doc(
                    Group::Cluster,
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
            later(Id::ClusterMyid, "cluster|myid", exactly(2), LaterCommand::ClusterQuestion)
                .flags(STALE)
                .doc(Group::Cluster, "3.0.0", "O(1)", "Answers the id of this node."),
            later(Id::ClusterMyshardid, "cluster|myshardid", exactly(2), LaterCommand::ClusterQuestion)
                .flags(STALE)
                .tips(&["nondeterministic_output"])
                .doc(Group::Cluster, "7.2.0", "O(1)", "Answers the id of this node's shard."),
            later(Id::ClusterNodes, "cluster|nodes", exactly(2), LaterCommand::ClusterQuestion)
                .flags(STALE)
                .tips(&["nondeterministic_output"])
                .doc(
                    Group::Cluster,
                    "3.0.0",
                    "O(N) where N is the number of nodes",
                    "Describes all nodes of the cluster.",
                ),
            later(Id::ClusterReplicas, "cluster|replicas", exactly(3), LaterCommand::ClusterQuestion)
                .flags(ADMIN | STALE)
                .tips(&["nondeterministic_output"])
                .doc(
                    Group::Cluster,
                    "5.0.0",
                    "O(N) where N is the number of replicas",
                    "Describes the replicas of a node.",
                )
                .args(&[string("node-id")]),
            apart(Id::ClusterReplicate, "cluster|replicate", exactly(3), ApartCommand::ClusterChange)
                .flags(CHANGE)
                .doc(Group::Cluster, "3.0.0", "O(1)", "Makes this node a replica of a master.")
                .args(&[string("node-id")]),
            apart(Id::ClusterReset, "cluster|reset", at_least(2), ApartCommand::ClusterChange)
                .flags(ADMIN | STALE | NOSCRIPT)
                .doc(
                    Group::Cluster,
                    "3.0.0",
                    "O(N) where N is the number of known nodes",
                    "Takes this node out of its cluster.",
                )
                .args(&[one_of("reset-type", &[word("hard", "HARD"), word("soft", "SOFT")]).optional()]),
            apart(Id::ClusterSaveconfig, "cluster|saveconfig", exactly(2), ApartCommand::ClusterChange)
                .flags(CHANGE)
                .doc(
                    Group::Cluster,
                    "3.0.0",
                    "O(1)",
                    "Answers when the topology is durable, which it always is.",
                ),
            apart(
                Id::ClusterSetConfigEpoch,
                "cluster|set-config-epoch",
                exactly(3),
                ApartCommand::ClusterChange,
            )
            .flags(CHANGE)
            .doc(Group::Cluster, "3.0.0", "O(1)", "Sets the config epoch of a node that knows no other.")
            .args(&[integer("config-epoch")]),
            apart(Id::ClusterSetslot, "cluster|setslot", at_least(4), ApartCommand::ClusterChange)
                .flags(CHANGE)
                .doc(Group::Cluster, "3.0.0", "O(1)", "Sets how a slot is assigned, or that it is migrating.")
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
                ]),
            later(Id::ClusterShards, "cluster|shards", exactly(2), LaterCommand::ClusterQuestion)
                .flags(LOADING | STALE)
                .tips(&["nondeterministic_output"])
                .doc(
                    Group::Cluster,
                    "7.0.0",
                    "O(N) where N is the number of nodes",
                    "Describes which nodes serve which slots.",
                ),
            later(Id::ClusterSlaves, "cluster|slaves", exactly(3), LaterCommand::ClusterQuestion)
                .flags(ADMIN | STALE)
                .tips(&["nondeterministic_output"])
                .doc(
                    Group::Cluster,
                    "3.0.0",
                    "O(N) where N is the number of replicas",
                    "Describes the replicas of a node.",
                )
                .deprecated("5.0.0", "`CLUSTER REPLICAS`")
                .args(&[string("node-id")]),
            later(Id::ClusterSlots, "cluster|slots", exactly(2), LaterCommand::ClusterQuestion)
                .flags(LOADING | STALE)
                .tips(&["nondeterministic_output"])
                .doc(
                    Group::Cluster,
                    "3.0.0",
                    "O(N) where N is the number of nodes",
                    "Describes which nodes serve which slots, range by range.",
                )
                .deprecated("7.0.0", "`CLUSTER SHARDS`"),
        ],
    )
    .doc(Group::Cluster, "3.0.0", "Depends on the subcommand.", "Looks at and changes the cluster."),
    local(Id::Readonly, "readonly", exactly(1), ProxyCommand::ReadOnly)
        .flags(FAST | LOADING | STALE)
        .acl(category::CONNECTION)
        .doc(Group::Cluster, "3.0.0", "O(1)", "Allows reads from replicas on the connection."),
    local(Id::Readwrite, "readwrite", exactly(1), ProxyCommand::ReadWrite)
        .flags(FAST | LOADING | STALE)
        .acl(category::CONNECTION)
        .doc(Group::Cluster, "3.0.0", "O(1)", "Ends READONLY."),
];
