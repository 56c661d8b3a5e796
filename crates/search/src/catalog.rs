//! The list of a group's indexes and aliases, and the commands that change it.
//!
//! A definition is stored as the words of its commands, and parsed again when it is read. Numbers are varints.
//!
//! ```text
//! FF 15  →  format=1  version  next-id  n × (id  text-version  n × (n × word))  n × (alias  id)
//! ```

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use datatypes::{Kv, KvMut, StoreError, System};

use crate::{
    codec::{CORRUPT, Decoder, Encoder},
    definition::Definition,
    error::{Error, check_limit},
    index::Index,
    text,
    words::Words,
};

const KEY: &[u8] = &System::Catalog.prefix();
const FORMAT: u64 = 1;
const INDEXES_MAX: usize = 1000;
const ALIASES_MAX: usize = 10_000;
const ALIAS_BYTES_MAX: usize = 1024;

#[derive(Debug, Clone, Default)]
pub struct Catalog {
    /// The number of changes so far.
    pub version: u64,
    /// The id of the next index. Ids are never reused.
    next_id: u32,
    indexes: Vec<Index>,
    aliases: BTreeMap<Bytes, u32>,
}

impl Catalog {
    pub fn read(kv: &mut dyn Kv) -> Result<Self, StoreError> {
        let Some(record) = kv.get(KEY)? else { return Ok(Self::default()) };
        let mut decoder = Decoder::new(&record, FORMAT)?;
        Ok(Self {
            version: decoder.number()?,
            next_id: decoder.number()?,
            indexes: decoder.list(decode_index)?,
            aliases: decoder.list(|decoder| Ok((decoder.bytes()?, decoder.number()?)))?,
        })
    }

    fn store(&mut self, kv: &mut dyn KvMut) {
        self.version += 1;
        let mut encoder = Encoder::default();
        [FORMAT, self.version, self.next_id.into()].into_iter().for_each(|number| encoder.number(number));
        encoder.list(&self.indexes, |encoder, index| {
            encoder.number(index.id.into());
            encoder.number(index.text_version);
            encoder.list(&index.definition.commands, |encoder, words| {
                encoder.list(words, |it, word| it.bytes(word))
            });
        });
        encoder.list(&self.aliases, |encoder, (alias, id)| {
            encoder.bytes(alias);
            encoder.number((*id).into());
        });
        kv.amend(Bytes::from_static(KEY), encoder.0.into());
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

    /// Executes FT.CREATE. The caller must then refresh the keys that exist.
    pub fn create(&mut self, kv: &mut dyn KvMut, arguments: &[&[u8]]) -> Result<Index, Error> {
        let definition = Definition::parse(arguments)?;
        if self.index(&definition.name).is_ok() {
            return Err(Error::IndexExists);
        }
        check_limit(self.indexes.len() + 1, INDEXES_MAX, "indexes")?;
        check_limit(self.next_id as usize, u32::MAX as usize - 1, "indexes that were ever created")?;
        let index = Index { id: self.next_id, text_version: text::VERSION, definition: Arc::new(definition) };
        self.next_id += 1;
        self.indexes.push(index.clone());
        self.store(kv);
        Ok(index)
    }

    /// Executes FT.ALTER. Returns the index, and true if the caller must refresh the keys that exist.
    pub fn alter(&mut self, kv: &mut dyn KvMut, arguments: &[&[u8]]) -> Result<(Index, bool), Error> {
        let mut words = Words::new("FT.ALTER", arguments);
        let at = self.position(words.word()?)?;
        let needs_scan = !words.has("SKIPINITIALSCAN");
        if !words.has("SCHEMA") || !words.has("ADD") {
            return Err(words.bad("SCHEMA ADD"));
        }
        self.indexes[at].definition = Arc::new(self.indexes[at].definition.with_fields(words.rest())?);
        self.store(kv);
        Ok((self.indexes[at].clone(), needs_scan))
    }

    /// Deletes an index with its records and aliases. Its keys stay.
    pub fn drop_index(&mut self, kv: &mut dyn KvMut, name: &[u8]) -> Result<(), Error> {
        let index = self.indexes.remove(self.position(name)?);
        self.aliases.retain(|_, id| *id != index.id);
        index.clear(kv);
        self.store(kv);
        Ok(())
    }

    /// Executes FT.ALIASADD, or with `may_replace` FT.ALIASUPDATE.
    pub fn set_alias(
        &mut self,
        kv: &mut dyn KvMut,
        alias: &[u8],
        name: &[u8],
        may_replace: bool,
    ) -> Result<(), Error> {
        let id = self.index_by_own_name(name)?.id;
        let exists = self.aliases.contains_key(alias);
        if exists && !may_replace || self.index_by_own_name(alias).is_ok() {
            return Err(Error::AliasExists);
        }
        check_limit(alias.len(), ALIAS_BYTES_MAX, "bytes in an alias")?;
        check_limit(self.aliases.len() + usize::from(!exists), ALIASES_MAX, "aliases")?;
        self.aliases.insert(Bytes::copy_from_slice(alias), id);
        self.store(kv);
        Ok(())
    }

    pub fn delete_alias(&mut self, kv: &mut dyn KvMut, alias: &[u8]) -> Result<(), Error> {
        self.aliases.remove(alias).ok_or(Error::UnknownAlias)?;
        self.store(kv);
        Ok(())
    }

    pub fn aliases_of(&self, name: &[u8]) -> Result<Vec<Bytes>, Error> {
        let own = self.index_by_own_name(name)?.id;
        Ok(self.aliases.iter().filter(|(_, id)| **id == own).map(|(alias, _)| alias.clone()).collect())
    }
}

fn decode_index(decoder: &mut Decoder<'_>) -> Result<Index, StoreError> {
    let (id, text_version) = (decoder.number()?, decoder.number()?);
    let commands: Vec<Vec<Bytes>> = decoder.list(|decoder| decoder.list(Decoder::bytes))?;
    let mut commands = commands.iter().map(|words| Vec::from_iter(words.iter().map(|word| &word[..])));
    let created = Definition::parse(&commands.next().ok_or(CORRUPT)?);
    let altered =
        created.and_then(|created| commands.try_fold(created, |it, fields| it.with_fields(&fields)));
    Ok(Index { id, text_version, definition: Arc::new(altered.map_err(|_| CORRUPT)?) })
}
