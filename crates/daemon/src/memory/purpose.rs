//! The purposes of queues and tables, each with its share of the memory budget.

use crate::tls::Role;

/// The kind of a buffer. All buffers of one kind in a process have one share together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The batches that wait for their turn, the disk or their stream.
    Batches,
    /// The log entries that leaders are filling or have proposed.
    Entries,
    /// The runs that wait for keys, and the booked legs of bundles.
    WaitQueues,
    Blocked,
    /// The replies that wait for their streams to proxies.
    Replies,
    /// The messages about loans on their way between leaders.
    Loans,
    /// The published messages that wait for their streams to proxies, or for earlier ones.
    Events,
    /// The published messages that wait for the journal.
    ReplicaMessages,
    Subscriptions,
    TrackedKeys,
    /// The invalidations of tracked keys that wait for their streams to proxies.
    Invalidations,
    WatchedKeys,
    /// The messages and subscriptions that wait in a proxy for their leaders.
    Publishing,
    /// The keys that the clients of a proxy have cached.
    ClientCaches,
    /// The keys that the clients of a proxy watch, and the proxy's own replies in transactions.
    Transactions,
}

impl Purpose {
    /// Lists all purposes in the order of their discriminants.
    pub const ALL: [Self; 15] = {
        use Purpose::*;
        [
            Batches,
            Entries,
            WaitQueues,
            Blocked,
            Replies,
            Loans,
            Events,
            ReplicaMessages,
            Subscriptions,
            TrackedKeys,
            Invalidations,
            WatchedKeys,
            Publishing,
            ClientCaches,
            Transactions,
        ]
    };

    /// Returns the purpose's name, the role that has its buffers, and the divisor of the spare memory that gives its share.
    const fn row(self) -> (&'static str, Role, usize) {
        match self {
            Self::Batches => ("batches", Role::Storage, 8),
            Self::Entries => ("entries", Role::Storage, 16),
            Self::WaitQueues => ("wait_queues", Role::Storage, 16),
            Self::Blocked => ("blocked", Role::Storage, 32),
            Self::Replies => ("replies", Role::Storage, 8),
            Self::Loans => ("loans", Role::Storage, 16),
            Self::Events => ("events", Role::Storage, 8),
            Self::ReplicaMessages => ("replica_messages", Role::Storage, 64),
            Self::Subscriptions => ("subscriptions", Role::Storage, 16),
            Self::TrackedKeys => ("tracked_keys", Role::Storage, 32),
            Self::Invalidations => ("invalidations", Role::Storage, 64),
            Self::WatchedKeys => ("watched_keys", Role::Storage, 64),
            Self::Publishing => ("publishing", Role::Proxy, 16),
            Self::ClientCaches => ("client_caches", Role::Proxy, 32),
            Self::Transactions => ("transactions", Role::Proxy, 32),
        }
    }

    /// Returns the name that operators see.
    pub fn name(self) -> &'static str {
        self.row().0
    }

    /// Returns the purposes of a role's buffers.
    pub fn of_role(role: Role) -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(move |purpose| purpose.row().1 == role)
    }

    pub(super) fn divisor(self) -> usize {
        self.row().2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_is_in_the_order_of_the_discriminants() {
        assert!(Purpose::ALL.into_iter().enumerate().all(|(at, purpose)| purpose as usize == at));
    }
}
