//! The facts that show which writes a server has. A fact that is missing proves nothing.
//!
//! A replication id and an offset name one sequence of writes. A server gets a new id when it starts as a master or is promoted,
//! and remembers one earlier position.

pub use proto::v1::ReplicationPosition as Position;

use super::statistics::Statistics;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub enum ReplicationRole {
    #[default]
    Master,
    Replica {
        master: String,
        is_linked: bool,
    },
}

/// One server of the origin, as its INFO describes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Server {
    pub address: String,
    /// An id that changes whenever the server may have forgotten writes; empty if it shows none.
    pub process: String,
    pub role: ReplicationRole,
    pub position: Position,
    /// The position at which it got its present replication id.
    pub previous: Option<Position>,
    /// True if each write moves its offset.
    pub has_backlog: bool,
    pub keys: u64,
    pub libraries: u64,
    pub evicted: u64,
    /// The writing commands that the process has executed, if it counts them.
    pub writes: Option<u64>,
    pub statistics: Statistics,
}

/// The master from which the cluster has a part of its copy, and how much of its history that is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Source {
    pub process: String,
    /// The position up to which its commands have taken effect, and the database that they have selected there.
    pub position: Position,
    pub db: u64,
    /// The offset after the last command that changed data; `None` for a scan, which knows no offsets.
    pub written: Option<u64>,
}

/// Returns true if the history up to `end` contains that up to `position`.
pub fn reaches(end: &Position, position: &Position) -> bool {
    !end.id.is_empty() && end.id == position.id && end.offset >= position.offset
}

impl Server {
    /// Returns true if the server has all writes up to this position.
    pub fn has(&self, position: &Position) -> bool {
        self.previous.iter().chain([&self.position]).any(|end| reaches(end, position))
    }

    /// Returns true if the server has all writes that were copied from `source`.
    pub fn continues(&self, source: &Source) -> bool {
        let id = &source.position.id;
        // A master also changes its id when it creates or drops its backlog. It then has no previous one.
        let has_kept_data =
            self.position.id == *id || self.role == ReplicationRole::Master && self.previous.is_none();
        !self.process.is_empty() && self.process == source.process && has_kept_data
            || source.written.is_some_and(|offset| self.has(&Position { id: id.clone(), offset }))
    }

    /// Returns the positions that name exactly the data that the server has now.
    pub fn positions(&self) -> impl Iterator<Item = &Position> {
        let is_unchanged = |previous: &&Position| self.has_backlog && previous.offset == self.position.offset;
        self.previous.iter().filter(is_unchanged).chain([&self.position])
    }

    /// Returns this server as the source of a full copy that begins now.
    pub fn as_source(&self) -> Source {
        let position = Position { id: self.position.id.clone(), offset: 0 };
        Source { process: self.process.clone(), position, ..Source::default() }
    }
}
