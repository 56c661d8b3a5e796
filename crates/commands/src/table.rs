//! The rows of the command table, in one module for each command family.

mod acl;
mod array;
mod bitmap;
mod bloom;
mod cluster;
mod connection;
mod geo;
mod hash;
mod hash_expiry;
mod hyperloglog;
mod internal;
mod json;
mod keyspace;
mod list;
mod pubsub;
mod scripting;
mod search;
mod server;
mod set;
mod sort;
mod sorted_set;
mod sorted_set_range;
mod standalone;
mod stream;
mod string;
mod transactions;
mod vector_set;

use crate::Spec;

static FAMILIES: &[&[Spec]] = &[
    string::ROWS,
    bitmap::ROWS,
    hyperloglog::ROWS,
    hash::ROWS,
    hash_expiry::ROWS,
    set::ROWS,
    list::ROWS,
    array::ROWS,
    json::ROWS,
    bloom::ROWS,
    search::ROWS,
    vector_set::ROWS,
    sorted_set::ROWS,
    sorted_set_range::ROWS,
    geo::ROWS,
    stream::ROWS,
    keyspace::ROWS,
    sort::ROWS,
    transactions::ROWS,
    scripting::ROWS,
    pubsub::ROWS,
    connection::ROWS,
    connection::WAIT_ROWS,
    acl::ROWS,
    server::ROWS,
    standalone::ROWS,
    cluster::ROWS,
    internal::ROWS,
];

/// The number of rows in the command table, not counting subcommands.
pub(crate) const ROWS: usize = {
    let mut rows = 0;
    let mut family = 0;
    while family < FAMILIES.len() {
        rows += FAMILIES[family].len();
        family += 1;
    }
    rows
};

/// Returns the top-level row at `index`, counting through all command families in order.
pub(crate) const fn row(index: usize) -> &'static Spec {
    let mut rest = index;
    let mut family = 0;
    while rest >= FAMILIES[family].len() {
        rest -= FAMILIES[family].len();
        family += 1;
    }
    &FAMILIES[family][rest]
}

/// Returns the rows of the top-level commands that clients can call.
pub fn commands() -> impl Iterator<Item = &'static Spec> {
    FAMILIES.iter().copied().flatten().filter(|spec| !spec.internal)
}

/// Returns all rows of the table: commands, subcommands and internal commands.
pub fn all() -> impl Iterator<Item = &'static Spec> {
    FAMILIES.iter().copied().flatten().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
}
