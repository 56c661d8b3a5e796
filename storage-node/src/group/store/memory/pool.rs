//! An amount of memory that is divided among the groups of a node.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

/// The smallest share of a group, in bytes, however many groups the node has.
const SHARE_MIN: usize = 256 << 10;

/// The memory that a node allows for one purpose, divided equally among its groups.
#[derive(Debug)]
pub struct Pool {
    bytes: usize,
    groups: AtomicUsize,
}

impl Pool {
    pub fn new(bytes: usize) -> Arc<Self> {
        Arc::new(Self { bytes, groups: AtomicUsize::new(0) })
    }

    pub fn share(self: &Arc<Self>) -> Share {
        self.groups.fetch_add(1, Ordering::Relaxed);
        Share(self.clone())
    }
}

/// One group's share of the pool. Dropping it returns the share to the other groups.
#[derive(Debug)]
pub struct Share(Arc<Pool>);

impl Share {
    pub fn bytes(&self) -> usize {
        (self.0.bytes / self.0.groups.load(Ordering::Relaxed).max(1)).max(SHARE_MIN)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.0.groups.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_get_equal_shares_above_a_minimum() {
        let pool = Pool::new(8 << 20);
        let first = pool.share();
        assert_eq!(first.bytes(), 8 << 20);
        let others: Vec<_> = (0..3).map(|_| pool.share()).collect();
        assert_eq!((first.bytes(), others[2].bytes()), (2 << 20, 2 << 20));
        drop(others);
        assert_eq!(first.bytes(), 8 << 20);
        let _many: Vec<_> = (0..100).map(|_| pool.share()).collect();
        assert_eq!(first.bytes(), SHARE_MIN);
    }
}
