//! Adds the keys of a file to a cluster that is in use. A key that exists is kept, unless the destination replaces keys.
//!
//! The preview only informs: RESTORE itself decides for each key, so a key that a client writes meanwhile is kept too.

use std::{collections::BTreeSet, sync::Arc};

use anyhow::Context as _;
use bytes::Bytes;
use datatypes::rdb::file::Key;
use search::Catalog;

use crate::{
    Destination, Record, Records,
    destination::{BATCH_BYTES_MAX, BATCH_KEYS_MAX},
    has_expired,
};

pub use crate::destination::Names;

/// The number of keys that a preview names.
const EXAMPLES: usize = 10;

/// The keys of a file, by what the cluster has of them.
#[derive(Debug, Default)]
pub struct Preview {
    pub missing: u64,
    pub present: Names,
    /// The number of keys whose time of expiry has passed.
    pub expired: u64,
    /// The databases and names of the first keys that would be written.
    pub examples: Vec<(u64, Bytes)>,
}

/// The number of keys that were written, and the keys that existed and were kept.
#[derive(Debug, Default)]
pub struct Merged {
    pub restored: u64,
    pub kept: Names,
    /// The number of search indexes that were created.
    pub indexes: usize,
}

/// The records of a source, with a prefix before the name of each key.
pub struct Prefixed<'a> {
    pub source: &'a dyn Records,
    pub prefix: &'a [u8],
}

impl Records for Prefixed<'_> {
    fn name(&self) -> &str {
        self.source.name()
    }

    fn read(&self, activity: &'static str, visit: &mut crate::records::Visit<'_>) -> anyhow::Result<()> {
        self.source.read(activity, &mut |record| match record {
            Record::Key(key) => {
                visit(Record::Key(Key { name: [self.prefix, &key.name].concat().into(), ..key }))
            }
            other => visit(other),
        })
    }
}

/// Finds out which keys of `source` the cluster has. Writes nothing.
pub fn preview(source: &dyn Records, destination: &mut Destination, now_ms: u64) -> anyhow::Result<Preview> {
    let mut preview = Preview::default();
    let mut ask = |db: u64, names: Vec<Bytes>| {
        for (exists, name) in destination.exist(db, &names)?.into_iter().zip(names) {
            match exists {
                true => preview.present.add(db, &name),
                false => preview.missing += 1,
            }
            if (destination.replace || !exists) && preview.examples.len() < EXAMPLES {
                preview.examples.push((db, name));
            }
        }
        anyhow::Ok(())
    };
    let mut db = 0;
    let mut names = Vec::new();
    let mut bytes = 0;
    let (expired, _) = each_live_key(source, "comparing", now_ms, |key| {
        if key.db != db || names.len() >= BATCH_KEYS_MAX || bytes >= BATCH_BYTES_MAX {
            ask(db, std::mem::take(&mut names))?;
            (db, bytes) = (key.db, 0);
        }
        bytes += key.name.len();
        names.push(key.name);
        Ok(())
    })?;
    ask(db, names)?;
    Ok(Preview { expired, ..preview })
}

/// Writes the keys of `source` that have not expired, and then the missing indexes that cover one of them.
pub fn merge(source: &dyn Records, destination: &mut Destination, now_ms: u64) -> anyhow::Result<Merged> {
    destination.kept = Some(Names::default());
    let written = each_live_key(source, "restoring", now_ms, |key| destination.restore(key))
        .and_then(|(_, covering)| destination.flush().map(|()| covering));
    let restored = destination.restored();
    let Covering { catalog, names } = written.with_context(|| {
        format!("stopped after {restored} keys; remove the cause and run the command again")
    })?;
    let indexes = destination.add_indexes(&catalog, &|definition| names.contains(&definition.name))?;
    Ok(Merged { restored, kept: destination.kept.take().unwrap_or_default(), indexes })
}

/// The indexes of a source, and the names of those that cover one of its live keys.
#[derive(Default)]
struct Covering {
    catalog: Arc<Catalog>,
    names: BTreeSet<Bytes>,
}

/// Visits the keys that have not expired. Returns the number of the others, and the indexes.
fn each_live_key(
    source: &dyn Records,
    activity: &'static str,
    now_ms: u64,
    mut visit: impl FnMut(Key) -> anyhow::Result<()>,
) -> anyhow::Result<(u64, Covering)> {
    let mut expired = 0;
    let mut covering = Covering::default();
    source.read(activity, &mut |record| {
        match record {
            Record::Key(key) if has_expired(&key, now_ms) => expired += 1,
            Record::Key(key) => {
                let definitions = covering.catalog.indexes().iter().map(|index| &index.definition);
                covering.names.extend(
                    definitions.filter(|it| key.db == 0 && it.covers(&key.name)).map(|it| it.name.clone()),
                );
                visit(key)?;
            }
            Record::Indexes(catalog) => covering.catalog = catalog,
            _ => {}
        }
        Ok(())
    })?;
    Ok((expired, covering))
}
