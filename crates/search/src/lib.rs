//! The logic of search indexes on hashes and JSON documents, on top of a key-value store (ADR 93).
//!
//! The layers, lowest first. A module uses only those before it.
//! 1. `error`, `words`, `allowance`, `codec`, `text`, `vector` and `value` are helpers.
//! 2. `expression` is the language of APPLY and FILTER.
//! 3. `definition` has the schema of an index.
//! 4. `index` derives the records of a key from its value, and keeps them in the store. `backlog` has the keys that
//!    have yet to be indexed, `catalog` lists the indexes, and `audit` checks one.
//! 5. `query` parses the query language, and `find` selects and scores the documents that match.
//! 6. `request`, `aggregate` and `info` are FT.SEARCH, FT.AGGREGATE with FT.HYBRID, and FT.INFO. `restate` reads a
//!    definition from the FT.INFO of any server.
//! 7. `inquiry` runs any of those in one group, and merges the answers of all.
//!
//! The crate deliberately knows no clock, thread, loan or move. The caller refreshes each key that has changed, and names the
//! slots that a query covers.

mod aggregate;
mod allowance;
pub mod audit;
pub mod backlog;
mod catalog;
mod codec;
mod definition;
mod error;
mod expression;
mod find;
mod index;
mod info;
mod inquiry;
mod query;
mod request;
mod restate;
#[cfg(test)]
mod tests;
mod text;
mod value;
mod vector;
mod words;

pub use aggregate::{Aggregation, Cursor, Hybrid, Table};
pub use allowance::Allowance;
pub use catalog::Catalog;
pub use definition::Definition;
pub use error::{Error, progress};
pub use find::{Basis, Context};
pub use index::{Index, Totals, first_number, keys::is_posting};
pub use inquiry::{Answer, Finished, Inquiry, PartialResult, Round};
pub use request::Search;
pub use words::check_size;
