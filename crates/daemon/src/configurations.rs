//! Remembers the configurations of the roles in one process, without their secrets, for a bug report.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;

/// The configurations of one process. Clones share them.
#[derive(Clone, Default)]
pub struct Configurations {
    /// A random id, by which a report tells that several roles share the process.
    pub(crate) process: Arc<OnceLock<u64>>,
    pub(crate) by_section: Arc<Mutex<BTreeMap<&'static str, String>>>,
}
