//! The list of a group's indexes and aliases, and the commands that change it.
//!
//! All groups store the same catalog. A change is computed once, and each group then [adopts](Catalog::adopt) the new record. A
//! definition is stored as the words of its commands, and parsed again when it is read. Numbers are varints.
//!
//! ```text
//! FF 15  →  format=1  version  next-id  n × (id  text-version  scans  n × (n × word))  n × (alias  id)
//! ```

use std::{cell::RefCell, collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use datatypes::{Kv, KvMut, StoreError, System};
use topology::SlotSet;

use crate::{
    codec::{CORRUPT, Decoder, Encoder, Wire, wire},
    definition::Definition,
    error::{Error, check_limit},
    index::Index,
    text,
    words::Words,
};

const FORMAT: u64 = 1;
const INDEXES_MAX: usize = 1000;
const ALIASES_MAX: usize = 10_000;
const ALIAS_BYTES_MAX: usize = 1024;
const BYTES_MAX: usize = 2 << 20;
/// The most terms in the filters of all indexes, which each thread keeps in their parsed form.
const FILTER_TERMS_MAX: usize = 100_000;

thread_local! {
    /// The record that this thread has parsed last, and its catalog.
    static PARSED: RefCell<(Bytes, Arc<Catalog>)> = RefCell::default();
}

#[derive(Debug, Clone, Default)]
pub struct Catalog {
    /// A number that grows with each change. It follows the time, so that a group which has lost changes to a recovery still
    /// makes a later version than the others have.
    pub version: u64,
    /// The id of the next index. Ids are never reused.
    next_id: u32,
    indexes: Vec<Index>,
    aliases: BTreeMap<Bytes, u32>,
}

wire!(Catalog { version, next_id, indexes, aliases });

impl Catalog {
    /// The store key of the record.
    pub const KEY: &[u8] = &System::Catalog.prefix();

    pub fn read(kv: &mut dyn Kv) -> Result<Arc<Self>, StoreError> {
        Self::decode(&kv.get(Self::KEY)?.unwrap_or_default())
    }

    /// Decodes a record. An empty one stands for a store that has never had an index.
    pub fn decode(record: &Bytes) -> Result<Arc<Self>, StoreError> {
        PARSED.with_borrow_mut(|(known, catalog)| {
            if record.is_empty() {
                return Ok(Arc::default());
            } else if known != record {
                let record = Bytes::copy_from_slice(record);
                *catalog = Arc::new(Self::take(&mut Decoder::new(&record, FORMAT)?)?);
                *known = record;
            }
            Ok(catalog.clone())
        })
    }

    /// Returns the record of the next version, which `change` makes of this one.
    pub fn changed(
        &self,
        now_ms: u64,
        change: impl FnOnce(&mut Self) -> Result<(), Error>,
    ) -> Result<Bytes, Error> {
        let mut next = Self { version: now_ms.max(self.version + 1), ..self.clone() };
        let mut encoder = Encoder::default();
        change(&mut next)?;
        encoder.number(FORMAT);
        next.put(&mut encoder);
        check_limit(encoder.0.len(), BYTES_MAX, "bytes in all definitions and aliases")?;
        Ok(encoder.0.into())
    }

    /// Stores a record, unless the store has that version or a later one. Deletes the indexes that it lacks, and makes all slots
    /// stale in those that ask for it.
    pub fn adopt(kv: &mut dyn KvMut, record: &Bytes) -> Result<(), StoreError> {
        let old = Self::read(kv)?;
        let new = Self::decode(record)?;
        if new.version <= old.version {
            return Ok(());
        }
        kv.amend(Bytes::from_static(Self::KEY), record.clone());
        let mut gone = BTreeMap::from_iter(old.indexes.iter().map(|index| (index.id, index)));
        for index in &new.indexes {
            let mut before = gone.remove(&index.id);
            // After a recovery, an id may have been given out twice.
            if let Some(other) =
                before.take_if(|it| !index.definition.commands.starts_with(&it.definition.commands))
            {
                other.clear(kv);
            }
            if before.map_or(0, |before| before.scans) != index.scans {
                index.make_stale(kv, &SlotSet::all())?;
            }
        }
        gone.into_values().for_each(|index| index.clear(kv));
        Ok(())
    }

    /// Records that any key of these slots may have changed.
    pub fn make_stale(&self, kv: &mut dyn KvMut, slots: &SlotSet) -> Result<(), StoreError> {
        self.indexes.iter().try_for_each(|index| index.make_stale(kv, slots))
    }

    /// Returns true if any index covers a key.
    #[inline]
    pub fn covers(&self, key: &[u8]) -> bool {
        self.indexes.iter().any(|index| index.definition.covers(key))
    }

    pub fn indexes(&self) -> &[Index] {
        &self.indexes
    }

    fn position(&self, name: &[u8]) -> Result<usize, Error> {
        let id = self.aliases.get(name);
        let is_meant = |index: &Index| index.definition.name == name || Some(&index.id) == id;
        self.indexes.iter().position(is_meant).ok_or(Error::UnknownIndex)
    }

    /// Returns the index with this name or alias.
    pub fn index(&self, name: &[u8]) -> Result<&Index, Error> {
        Ok(&self.indexes[self.position(name)?])
    }

    fn index_by_own_name(&self, name: &[u8]) -> Result<&Index, Error> {
        self.indexes.iter().find(|index| index.definition.name == name).ok_or(Error::UnknownIndex)
    }

    /// Executes FT.CREATE.
    pub fn create(&mut self, definition: Definition) -> Result<(), Error> {
        let has_filter = definition.filter.is_some();
        self.add(definition)?;
        let terms = self.indexes.iter().filter(|_| has_filter).map(|index| index.definition.filter_terms());
        check_limit(
            terms.sum(),
            FILTER_TERMS_MAX,
            "terms in the FILTERs of all indexes: shorten it, or drop an index",
        )
    }

    fn add(&mut self, definition: Definition) -> Result<(), Error> {
        if self.index(&definition.name).is_ok() {
            return Err(Error::IndexExists);
        }
        check_limit(self.indexes.len() + 1, INDEXES_MAX, "indexes")?;
        check_limit(self.next_id as usize, u32::MAX as usize - 1, "indexes that were ever created")?;
        let id = self.next_id;
        let scans = (!definition.skips_initial_scan).into();
        self.indexes.push(Index { id, text_version: text::VERSION, scans, definition: Arc::new(definition) });
        self.next_id += 1;
        Ok(())
    }

    /// Executes FT.ALTER.
    pub fn alter(&mut self, arguments: &[&[u8]]) -> Result<(), Error> {
        let mut words = Words::new("FT.ALTER", arguments);
        let at = self.position(words.word()?)?;
        let index = &mut self.indexes[at];
        index.scans += u64::from(!words.has("SKIPINITIALSCAN"));
        if !words.has("SCHEMA") || !words.has("ADD") {
            return Err(words.bad("SCHEMA ADD"));
        }
        index.definition = Arc::new(index.definition.with_fields(words.rest())?);
        Ok(())
    }

    /// Removes an index with its aliases.
    pub fn drop_index(&mut self, name: &[u8]) -> Result<(), Error> {
        let index = self.indexes.remove(self.position(name)?);
        self.aliases.retain(|_, id| *id != index.id);
        Ok(())
    }

    /// Removes all indexes and aliases.
    pub fn drop_all(&mut self) {
        (self.indexes, self.aliases) = Default::default();
    }

    /// Adds the indexes and aliases of another catalog whose names are free.
    pub fn add_missing(&mut self, other: &Self) -> Result<(), Error> {
        for Index { definition, .. } in &other.indexes {
            if self.index(&definition.name).is_err() {
                self.add(Definition { skips_initial_scan: false, ..(**definition).clone() })?;
                let aliases = other.aliases_of(&definition.name)?;
                for alias in Vec::from_iter(aliases.into_iter().filter(|alias| self.index(alias).is_err())) {
                    self.set_alias(&alias, &definition.name, false)?;
                }
            }
        }
        Ok(())
    }

    /// Executes FT.ALIASADD, or with `may_replace` FT.ALIASUPDATE.
    pub fn set_alias(&mut self, alias: &[u8], name: &[u8], may_replace: bool) -> Result<(), Error> {
        let id = self.index_by_own_name(name)?.id;
        let exists = self.aliases.contains_key(alias);
        if exists && !may_replace || self.index_by_own_name(alias).is_ok() {
            return Err(Error::AliasExists);
        }
        check_limit(alias.len(), ALIAS_BYTES_MAX, "bytes in an alias")?;
        check_limit(self.aliases.len() + usize::from(!exists), ALIASES_MAX, "aliases")?;
        self.aliases.insert(Bytes::copy_from_slice(alias), id);
        Ok(())
    }

    pub fn delete_alias(&mut self, alias: &[u8]) -> Result<(), Error> {
        self.aliases.remove(alias).ok_or(Error::UnknownAlias)?;
        Ok(())
    }

    pub fn aliases_of(&self, name: &[u8]) -> Result<Vec<Bytes>, Error> {
        let own = self.index_by_own_name(name)?.id;
        Ok(self.aliases.iter().filter(|(_, id)| **id == own).map(|(alias, _)| alias.clone()).collect())
    }
}

impl Wire for Index {
    fn put(&self, encoder: &mut Encoder) {
        [self.id.into(), self.text_version, self.scans].into_iter().for_each(|number| encoder.number(number));
        self.definition.commands.put(encoder);
    }

    fn take(decoder: &mut Decoder<'_>) -> Result<Self, StoreError> {
        let id = decoder.number()?;
        let text_version = decoder.number()?;
        let scans = decoder.number()?;
        let definition = Definition::of_commands(&Vec::take(decoder)?).ok_or(CORRUPT)?;
        Ok(Self { id, text_version, scans, definition: Arc::new(definition) })
    }
}
