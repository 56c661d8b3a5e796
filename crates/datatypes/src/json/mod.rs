//! Implements JSON documents: values, paths into them, and the edits that commands make.
//!
//! ```text
//! value      a JSON value in memory; objects keep their order
//! parse      text → value (with serde_json)
//! write      value → text, compact or indented
//! path       a path as clients write it: JSONPath, or the legacy syntax of RedisJSON 1
//! query      a compiled path, produced by compile
//! filter     evaluates filters; expression runs their regular expressions
//! select     evaluates a query to values and their locations
//! location   the location of a value; update finds the locations that a write changes
//! memory     limits the memory that a command uses
//! edit       edits of a single value
//! tree       the parts of a large document; focus loads and writes those that a path names; in_place trims and merges
//! document   a document or an excerpt in memory; stored loads and stores it
//! ```
//!
//! A short document is stored in its head record, as compact JSON text.
//!
//! Resources are bounded. A document nests at most [`DEPTH_MAX`] levels, so recursion over it is safe, and
//! has at most [`DOCUMENT_BYTES_MAX`] bytes. The memory that a command uses is counted ([`MemoryBudget`]).
//! The work of a query is limited by the size of the document ([`select`]). Filters in a path nest at most
//! [`query::FILTER_DEPTH_MAX`] levels.
//!
//! Paths follow RedisJSON rather than RFC 9535: unquoted names may contain `-`, `$` and similar characters, a
//! dot may precede a bracket, a comparison of lists of values is true if any pair matches, and `=~` matches a
//! regular expression. Constructs that both have mean the same, except that an index before the start of an
//! array selects the first element. A test compares the results with an implementation of the RFC.

mod compile;
mod document;
mod edit;
mod error;
mod expression;
mod filter;
mod focus;
mod in_place;
mod location;
mod memory;
mod parse;
mod path;
mod query;
mod select;
mod stored;
#[cfg(test)]
mod tests;
mod tree;
mod update;
mod value;
mod write;

pub use document::Document;
pub use edit::{Arithmetic, arithmetic, clear, first_index, insert, is_clearable, merge, pop, trim};
pub use error::{DocumentError, JsonError, PathError};
pub use focus::Need;
pub use location::{Location, Part, deepest_first, outermost};
pub use memory::{MemoryBudget, parsed_bytes};
pub use path::Path;
pub(crate) use stored::check;
pub use stored::{stored_memory, text_of};
pub use update::{Condition, Target, apply, merge_targets, targets};
pub use value::{Fields, Json};
pub use write::{Layout, Writer};

/// The maximum nesting depth of arrays and objects, which is the most that serde_json parses.
pub const DEPTH_MAX: usize = 127;

/// The maximum size of a JSON document as text, in bytes. Equal to the size limit of a string.
pub const DOCUMENT_BYTES_MAX: usize = 512 * 1024 * 1024;
