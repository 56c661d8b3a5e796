//! The replication role that ROLE and INFO show for a proxy: a master with its replicas, or a replica.

use resp::Reply;
use topology::view::{Node, View};

/// The replication role that a proxy announces to clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicationRole {
    position: Position,
    /// The replication id. As in Redis, a master and its replicas have the same one.
    id: String,
    /// The cluster state's version, shown as the replication offset. Announced replicas never lag.
    version: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Position {
    Master {
        replicas: Vec<Address>,
    },
    ReplicaOf(Address),
    /// The cluster follows the origin of an import. It keeps up with it unless `is_up` is false.
    Importing {
        origin: Address,
        is_up: bool,
    },
}

type Address = (String, u16);

impl ReplicationRole {
    /// Returns the role in a view. It has no more replicas than the groups have `followers`, because clients WAIT for all.
    pub fn of(view: &View<'_>, followers: usize) -> Self {
        let address = |node: &Node<'_>| (node.host.to_owned(), node.port);
        let position = match view.my_master() {
            Some(master) => Position::ReplicaOf(address(master)),
            None => Position::Master {
                replicas: view.my_replicas().into_iter().take(followers).map(address).collect(),
            },
        };
        Self { position, id: view.my_shard_id(), version: view.version().0 }
    }

    /// Returns the role for the plain listener: a master without replicas.
    pub fn standalone(self) -> Self {
        Self { position: Position::Master { replicas: Vec::new() }, ..self }
    }

    /// Returns the role of a replica of an import's origin, at this offset.
    pub fn importing(self, origin: Address, is_up: bool, offset: u64) -> Self {
        Self { position: Position::Importing { origin, is_up }, version: offset, ..self }
    }

    fn is_up(&self) -> bool {
        !matches!(self.position, Position::Importing { is_up: false, .. })
    }

    /// Returns the replication offset to show. As in Redis, it is 0 on a master without replicas.
    fn offset(&self) -> u64 {
        match &self.position {
            Position::Master { replicas } if replicas.is_empty() => 0,
            _ => self.version,
        }
    }

    /// Returns the reply of ROLE.
    pub fn reply(&self) -> Reply {
        let text = |text: &dyn ToString| Reply::bulk(text.to_string());
        let offset = Reply::Int(self.offset() as i64);
        match &self.position {
            Position::Master { replicas } => {
                let replica =
                    |(host, port): &Address| Reply::Array(vec![text(host), text(port), text(&self.version)]);
                let replicas = replicas.iter().map(replica).collect();
                Reply::Array(vec![Reply::bulk("master"), offset, Reply::Array(replicas)])
            }
            Position::ReplicaOf((host, port)) | Position::Importing { origin: (host, port), .. } => {
                Reply::Array(vec![
                    Reply::bulk("slave"),
                    text(host),
                    Reply::Int((*port).into()),
                    Reply::bulk(if self.is_up() { "connected" } else { "sync" }),
                    offset,
                ])
            }
        }
    }

    /// Returns the fields of INFO's replication section.
    pub fn fields(&self) -> Vec<(String, String)> {
        let offset = &self.offset();
        let mut fields: Vec<(String, String)> = Vec::new();
        let mut field = |name: &str, value: &dyn ToString| fields.push((name.to_owned(), value.to_string()));
        let replicas = match &self.position {
            Position::Master { replicas } => {
                field("role", &"master");
                &replicas[..]
            }
            Position::ReplicaOf((host, port)) | Position::Importing { origin: (host, port), .. } => {
                field("role", &"slave");
                field("master_host", host);
                field("master_port", port);
                field("master_link_status", &if self.is_up() { "up" } else { "down" });
                field("master_last_io_seconds_ago", &0);
                field("master_sync_in_progress", &u8::from(!self.is_up()));
                field("slave_read_repl_offset", offset);
                field("slave_repl_offset", offset);
                // Sentinel never promotes a replica of priority 0.
                field(
                    "slave_priority",
                    &if matches!(self.position, Position::ReplicaOf(_)) { 100 } else { 0 },
                );
                field("slave_read_only", &1);
                field("replica_announced", &1);
                &[]
            }
        };
        field("connected_slaves", &replicas.len());
        for (at, (host, port)) in replicas.iter().enumerate() {
            let shown = format!("ip={host},port={port},state=online,offset={offset},lag=0");
            field(&format!("slave{at}"), &shown);
        }
        field("master_failover_state", &"no-failover");
        field("master_replid", &self.id);
        field("master_replid2", &"0".repeat(40));
        field("master_repl_offset", offset);
        field("second_repl_offset", &-1);
        field("repl_backlog_active", &0);
        fields
    }
}
