//! The table rows of the ACL subcommands, which the proxy executes itself.

use crate::doc::{Group, integer, one_of, string, word};
use crate::flags::flag::{ADMIN, LOADING, NOSCRIPT, STALE};
use crate::spec::{Family, at_least, container, exactly, help, local};
use crate::{Id, Spec};

const QUERY_FLAGS: u32 = NOSCRIPT | LOADING | STALE;
const ADMIN_FLAGS: u32 = QUERY_FLAGS | ADMIN;
const EACH_USER: &str = "O(N) where N is the number of users";

const FAMILY: Family = Family { group: Group::Server, categories: 0 };

pub static ROWS: &[Spec] = &FAMILY.rows([container(
    Id::Acl,
    "acl",
    &FAMILY.rows([
        local(Id::AclCat, "acl|cat", at_least(2))
            .flags(QUERY_FLAGS)
            .doc(
                "6.0.0",
                "O(1), because there are as many commands as there are",
                "Lists the categories, or the commands in one.",
            )
            .args(&[string("category").optional()]),
        local(Id::AclDeluser, "acl|deluser", at_least(3))
            .flags(ADMIN_FLAGS)
            .doc("6.0.0", EACH_USER, "Deletes users and closes their connections.")
            .args(&[string("username").multiple()]),
        local(Id::AclDryrun, "acl|dryrun", at_least(4))
            .flags(ADMIN_FLAGS)
            .doc("7.0.0", "O(1)", "Tells whether a user may execute a command.")
            .args(&[string("username"), string("command"), string("arg").optional().multiple()]),
        local(Id::AclGenpass, "acl|genpass", at_least(2))
            .flags(QUERY_FLAGS)
            .doc("6.0.0", "O(1)", "Makes up a password.")
            .args(&[integer("bits").optional()]),
        local(Id::AclGetuser, "acl|getuser", exactly(3))
            .flags(ADMIN_FLAGS)
            .doc("6.0.0", "O(N) where N is the number of rules of the user", "Describes a user.")
            .args(&[string("username")]),
        help(Id::AclHelp, "acl|help", "6.0.0"),
        local(Id::AclList, "acl|list", exactly(2)).flags(ADMIN_FLAGS).doc(
            "6.0.0",
            EACH_USER,
            "Lists users and their rules.",
        ),
        local(Id::AclLoad, "acl|load", exactly(2)).flags(ADMIN_FLAGS).doc(
            "6.0.0",
            EACH_USER,
            "Replaces all users by those of the ACL file.",
        ),
        local(Id::AclLog, "acl|log", at_least(2))
            .flags(ADMIN_FLAGS)
            .doc(
                "6.0.0",
                "O(N) where N is the number of entries shown",
                "Lists what was refused to users lately.",
            )
            .args(&[one_of("operation", &[integer("count"), word("reset", "RESET")]).optional()]),
        local(Id::AclSave, "acl|save", exactly(2)).flags(ADMIN_FLAGS).doc(
            "6.0.0",
            EACH_USER,
            "Writes all users to the ACL file.",
        ),
        local(Id::AclSetuser, "acl|setuser", at_least(3))
            .flags(ADMIN_FLAGS)
            .doc("6.0.0", "O(N) where N is the number of rules given", "Creates a user or changes its rules.")
            .args(&[string("username"), string("rule").optional().multiple()]),
        local(Id::AclUsers, "acl|users", exactly(2)).flags(ADMIN_FLAGS).doc(
            "6.0.0",
            EACH_USER,
            "Lists the names of users.",
        ),
        local(Id::AclWhoami, "acl|whoami", exactly(2)).flags(QUERY_FLAGS).doc(
            "6.0.0",
            "O(1)",
            "Tells who the client is.",
        ),
    ]),
)
.doc("6.0.0", "Depends on the subcommand.", "Manages users and what they may do.")]);
