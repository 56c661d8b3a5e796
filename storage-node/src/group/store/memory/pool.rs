//! An amount of memory that is divided among the groups of a node.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

/// The smallest portion of a group, in bytes, however many groups the node has.
const PORTION_MIN: usize = 256 << 10;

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

    pub fn portion(self: &Arc<Self>) -> Portion {
        self.groups.fetch_add(1, Ordering::Relaxed);
        Portion(self.clone())
    }
}

/// One group's portion of the pool. Dropping it returns the portion to the other groups.
#[derive(Debug)]
pub struct Portion(Arc<Pool>);

impl Portion {
    pub fn bytes(&self) -> usize {
        (self.0.bytes / self.0.groups.load(Ordering::Relaxed).max(1)).max(PORTION_MIN)
    }
}

impl Drop for Portion {
    fn drop(&mut self) {
        self.0.groups.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_get_equal_portions_above_a_minimum() {
        let pool = Pool::new(8 << 20);
        let first = pool.portion();
        assert_eq!(first.bytes(), 8 << 20);
        let others: Vec<_> = (0..3).map(|_| pool.portion()).collect();
        assert_eq!((first.bytes(), others[2].bytes()), (2 << 20, 2 << 20));
        drop(others);
        assert_eq!(first.bytes(), 8 << 20);
        let _many: Vec<_> = (0..100).map(|_| pool.portion()).collect();
        assert_eq!(first.bytes(), PORTION_MIN);
    }
}
