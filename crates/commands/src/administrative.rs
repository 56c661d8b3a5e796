//! Tells which commands are administrative or destructive acts, of which the audit trail has a record.

use crate::{Id, Spec};

impl Spec {
    /// Returns true if the command changes users, settings, code, definitions, the topology or other clients, deletes whole
    /// databases, or gives all data away. Some of these commands also have forms that only read.
    #[inline]
    pub fn is_administrative(&self) -> bool {
        use Id::*;
        matches!(
            self.id,
            Flushall
                | Flushdb
                | Swapdb
                | Migrate
                | AclDeluser
                | AclLoad
                | AclLog
                | AclSave
                | AclSetuser
                | ConfigResetstat
                | ConfigRewrite
                | ConfigSet
                | ClientKill
                | ClientPause
                | ClientUnblock
                | ClientUnpause
                | CommandlogReset
                | LatencyReset
                | SlowlogReset
                | HotkeysReset
                | HotkeysStart
                | HotkeysStop
                | FunctionDelete
                | FunctionFlush
                | FunctionKill
                | FunctionLoad
                | FunctionRestore
                | ScriptFlush
                | ScriptKill
                | FtAliasadd
                | FtAliasaddifnx
                | FtAliasdel
                | FtAliasdelifx
                | FtAliasupdate
                | FtAlter
                | FtAlterifnx
                | FtCreate
                | FtCreateifnx
                | FtDropindex
                | FtDropindexifx
                | Bgsave
                | Save
                | Monitor
                | Psync
                | Sync
                | Replicaof
                | Slaveof
                | MiraftChanges
                | MiraftImport
                | Debug
                | Failover
                | ModuleLoad
                | ModuleLoadex
                | ModuleUnload
                | Shutdown
                | ClusterAddslots
                | ClusterAddslotsrange
                | ClusterBumpepoch
                | ClusterCancelslotmigrations
                | ClusterDelslots
                | ClusterDelslotsrange
                | ClusterFailover
                | ClusterFlushslot
                | ClusterFlushslots
                | ClusterForget
                | ClusterMeet
                | ClusterMetaraft
                | ClusterMigrateslots
                | ClusterMigration
                | ClusterReplicate
                | ClusterReset
                | ClusterSetConfigEpoch
                | ClusterSetslot
        )
    }
}

#[cfg(test)]
mod tests {
    use crate::{flags::flag, table};

    #[test]
    fn each_command_for_administrators_is_recorded_or_changes_nothing() {
        const HARMLESS: &str = "acl|dryrun acl|getuser acl|list acl|users bgrewriteaof client|list client|no-evict \
            cluster|count-failure-reports cluster|getslotmigrations cluster|replicas cluster|saveconfig cluster|slaves \
            commandlog|get commandlog|len config|get hotkeys|get latency|doctor latency|graph latency|histogram \
            latency|history latency|latest miraft.standby module|list pfdebug pfselftest replconf slowlog|get \
            slowlog|len";
        let unrecorded = table::all().filter(|spec| spec.flags.has(flag::ADMIN) && !spec.is_administrative());
        let names =
            unrecorded.map(|spec| spec.full_name).filter(|name| !HARMLESS.split(' ').any(|it| it == *name));
        assert_eq!(Vec::from_iter(names), [""; 0]);
    }
}
