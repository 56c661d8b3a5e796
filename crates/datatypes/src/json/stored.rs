//! Loads documents from the store and writes them to it, whole or in [parts](super::tree).

use bytes::Bytes;

use super::focus::Focus;
use super::query::{Query, Selector};
use super::tree::Tree;
use super::{DEPTH_MAX, Document, DocumentError, JsonError, Need, Path, parsed_bytes};
use crate::key;
use crate::keyspace::{Entry, Keyspace};
use crate::kv::{Kv, StoreError};
use crate::record::{Record, Type};

/// Returns the whole text of the document in `record`, which is stored at `key` in database `db`.
pub fn text_of(kv: &mut dyn Kv, record: &Record, db: u8, key: &[u8]) -> Result<Bytes, StoreError> {
    match Tree::of(record, &key::head_buf(db, key))? {
        Some(tree) => Ok(tree.text(kv, &tree.root)?.into()),
        None => Ok(record.payload.clone()),
    }
}

/// Estimates the memory, in bytes, that the document at the entry's key takes once it is parsed.
pub fn stored_memory(entry: &Entry) -> Result<usize, StoreError> {
    let Some(record) = entry.live() else { return Ok(0) };
    Ok(Tree::of(record, entry.head())?
        .map_or_else(|| parsed_bytes(&record.payload), |tree| tree.parsed as usize))
}

/// Panics unless the document stored under `head` is consistent. Returns the number of its parts.
pub(crate) fn check(kv: &mut dyn Kv, record: &Record, head: &[u8]) -> u64 {
    let at = key::parse_head(head).expect("a head record");
    let text = text_of(kv, record, at.db, at.key).expect("readable parts");
    let document = Document::read(&text).expect("a readable document");
    assert_eq!(document.payload().expect("a document within bounds"), text);
    Tree::of(record, head).expect("a readable head record").map_or(0, |tree| tree.check(kv, &tree.root))
}

impl Document {
    /// Loads the document in `record`, which is stored at `key` in database `db`. Given a path, it loads of a large
    /// document only the excerpt that this path needs.
    pub fn open(
        kv: &mut dyn Kv,
        record: &Record,
        db: u8,
        key: &[u8],
        wanted: Option<(&Path<'_>, Need)>,
    ) -> Result<Self, StoreError> {
        Self::under(kv, record, &key::head_buf(db, key), wanted)
    }

    fn under(
        kv: &mut dyn Kv,
        record: &Record,
        head: &[u8],
        wanted: Option<(&Path<'_>, Need)>,
    ) -> Result<Self, StoreError> {
        let Some(tree) = Tree::of(record, head)? else { return Self::read(&record.payload) };
        let Some((query, need)) = wanted.and_then(|(path, need)| Some((local_query(path)?, need))) else {
            return Self::read(&tree.text(kv, &tree.root)?);
        };
        let (focus, excerpt) = Focus::open(kv, tree, &query.steps, need)?;
        let mut document = Self::read(&excerpt)?;
        document.focus = Some(focus).filter(|focus| !focus.is_root());
        Ok(document)
    }
}

/// Compiles a path, unless it is invalid or has a filter that may look at the root.
fn local_query(path: &Path<'_>) -> Option<Query> {
    let query = path.compile().ok()?;
    let has_filter = query.steps.iter().any(|step| matches!(step.select, Selector::Filter(_)));
    (!has_filter || !path.text()[1..].contains('$')).then_some(query)
}

impl Keyspace<'_> {
    /// Loads the document at the entry's key like [`Document::open`]. The caller must have checked the type.
    pub fn document(
        &mut self,
        entry: &Entry,
        wanted: Option<(&Path<'_>, Need)>,
    ) -> Result<Option<Document>, StoreError> {
        entry.live().map(|record| Document::under(self.kv, record, entry.head(), wanted)).transpose()
    }

    /// Stores a document under the entry's key, or writes an excerpt back that was loaded from there.
    pub fn put_document(
        &mut self,
        entry: Entry,
        mut document: Document,
        expiry_ms: Option<u64>,
    ) -> Result<(), DocumentError> {
        if let Some(focus) = document.focus.take() {
            if focus.depth() + document.root.depth() > DEPTH_MAX {
                return Err(JsonError::TooDeep.into());
            }
            let record = focus.write(self.kv, &document.root)?.record(expiry_ms);
            self.put_unless_same(entry, &record);
            return Ok(());
        }
        let text = document.payload()?;
        drop(document);
        let record = if self.wants_parts(text.len()) {
            let mut tree = Tree::new(entry.head(), self.fresh_id(&entry)?);
            (tree.root, tree.parsed) = (tree.store(self.kv, &text)?, parsed_bytes(&text) as u64);
            tree.record(expiry_ms)
        } else {
            Record { kind: Type::Json, expiry_ms, ..Record::string(text) }
        };
        self.put(entry, &record);
        Ok(())
    }
}
