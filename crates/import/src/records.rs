//! The stream of records that an import reads, wherever they come from.

use std::sync::Arc;

use bytes::Bytes;
use datatypes::rdb::file::Key;
use search::Catalog;

/// One unit of data from a server.
pub enum Record {
    Key(Key),
    /// The source code of a function library.
    Library(Bytes),
    /// The definitions of the search indexes of a file that Miraft has written.
    Indexes(Arc<Catalog>),
    /// A key whose type Miraft cannot store.
    Unsupported {
        kind: String,
        key: Bytes,
    },
    /// A command of an append-only file, with its arguments, and the database that it ran in.
    Command {
        db: u64,
        words: Vec<Bytes>,
    },
    /// A sentence for the user about data that is left out or may be missing.
    Remark(String),
}

/// The receiver of records. Its first error ends the pass.
pub type Visit<'a> = dyn FnMut(Record) -> anyhow::Result<()> + 'a;

/// The data of one server. An import makes several passes over it, and each must see the same records.
pub trait Records {
    /// Returns the name by which messages call this data.
    fn name(&self) -> &str;

    /// Calls `visit` for each record in order. `activity` names the pass, such as `checking`.
    fn read(&self, activity: &'static str, visit: &mut Visit<'_>) -> anyhow::Result<()>;
}
