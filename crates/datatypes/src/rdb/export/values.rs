//! Encodes one key with its value as an entry of an RDB file. The encodings are described in the modules of
//! the types.

use std::ops::ControlFlow;

use bytes::{BufMut, BytesMut};

use super::super::file::EXPIRY_MS;
use super::super::write::{put_length, put_string};
use super::super::{hash, json, list, set, sorted, stream, value};
use super::Version;
use super::exporter::Chunks;
use crate::collection::next_field_expiry;
use crate::kv::{Kv, StoreError};
use crate::list::End;
use crate::record::{Record, Type, corrupt};
use crate::stream::Stream;
use crate::{Boundary, Elements, List, SortedSet};

/// A stored key that has not expired at `now_ms`.
pub(super) struct Key<'a> {
    pub db: u8,
    pub name: &'a [u8],
    pub record: Record,
    pub now_ms: u64,
}

impl Key<'_> {
    /// Writes the key's expiry time, type, name and value. Skips a hash whose fields have all expired.
    pub fn write(&self, kv: &mut dyn Kv, version: Version, out: &mut Chunks<'_>) -> Result<(), StoreError> {
        let Self { db, name, record, .. } = self;
        match record.kind {
            Type::String => put_string(self.start(out, value::STRING), &record.payload),
            Type::Json => json::put_document(self.start(out, json::MODULE), &record.payload),
            Type::Hash => self.write_hash(kv, version, out)?,
            Type::Stream => self.write_stream(kv, version, out)?,
            Type::List => {
                let mut list = List::of(record, *db, name)?;
                let mut elements = self.start_collection(out, list::LIST, list.len());
                list.each(kv, 0, End::Front, &mut |_, item| {
                    elements.add(|out| item.with_text(|text| put_string(out, text)))
                })?;
                elements.finish()?;
            }
            Type::Set => {
                let set = Elements::of(record, *db, name)?;
                let mut members = self.start_collection(out, set::SET, set.len()?);
                set.each(kv, &mut |member, _| members.add(|out| put_string(out, member)))?;
                members.finish()?;
            }
            Type::SortedSet => {
                let set = SortedSet::of(record, *db, name)?;
                let mut members = self.start_collection(out, sorted::DOUBLES, set.len()?);
                set.scan(kv, &Boundary::start(), &mut |member, score| {
                    members.add(|out| {
                        put_string(out, member);
                        out.put_f64_le(score);
                    })
                })?;
                members.finish()?;
            }
        }
        out.spill();
        Ok(())
    }

    fn write_hash(&self, kv: &mut dyn Kv, version: Version, out: &mut Chunks<'_>) -> Result<(), StoreError> {
        let hash = Hash::open(kv, self)?;
        if hash.len == 0 {
            return Ok(());
        }
        let form = if hash.has_expiry { HashForm::of(version) } else { HashForm::Plain };
        self.put_expiry(&mut out.bytes);
        form.put_start(&mut out.bytes, self.name, hash.len);
        hash.write_fields(kv, form, out)
    }

    fn write_stream(
        &self,
        kv: &mut dyn Kv,
        version: Version,
        out: &mut Chunks<'_>,
    ) -> Result<(), StoreError> {
        let stored = Stream::of(&self.record, self.db, self.name)?.ok_or_else(corrupt)?;
        let (form, leaves) = (stream::form_of(version as u16), stored.leaves(kv)?);
        put_length(self.start(out, form), leaves.len() as u64);
        for leaf in leaves {
            stream::put_leaf(&mut out.bytes, &stored.leaf_value(kv, leaf)?);
            out.spill();
        }
        let groups = stored.groups(kv)?;
        stream::put_state(&mut out.bytes, stored.state(), groups.len());
        for (name, group) in groups {
            stream::put_group(&mut out.bytes, &stored.group_value(kv, name, &group)?, form);
            out.spill();
        }
        Ok(())
    }

    fn put_expiry(&self, out: &mut BytesMut) {
        if let Some(when_ms) = self.record.expiry_ms {
            out.put_u8(EXPIRY_MS);
            out.put_u64_le(when_ms);
        }
    }

    /// Writes everything that precedes the value, and returns the buffer for the value.
    fn start<'b>(&self, out: &'b mut Chunks<'_>, kind: u8) -> &'b mut BytesMut {
        self.put_expiry(&mut out.bytes);
        out.bytes.put_u8(kind);
        put_string(&mut out.bytes, self.name);
        &mut out.bytes
    }

    fn start_collection<'b, 'c>(&self, out: &'b mut Chunks<'c>, kind: u8, len: u64) -> Counted<'b, 'c> {
        put_length(self.start(out, kind), len);
        Counted { out, declared: len, written: 0 }
    }
}

/// A writer of a declared number of elements. Any other number would make the rest of the file unreadable.
struct Counted<'a, 'b> {
    out: &'a mut Chunks<'b>,
    declared: u64,
    written: u64,
}

impl Counted<'_, '_> {
    fn add(&mut self, put: impl FnOnce(&mut BytesMut)) -> ControlFlow<()> {
        put(&mut self.out.bytes);
        self.written += 1;
        self.out.spill();
        ControlFlow::Continue(())
    }

    fn finish(self) -> Result<(), StoreError> {
        if self.written == self.declared {
            Ok(())
        } else {
            Err(StoreError::Corrupt("length of a collection"))
        }
    }
}

/// The encoding of a hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HashForm {
    /// The encoding without expiry times.
    Plain,
    Redis,
    Valkey,
}

impl HashForm {
    /// Returns the encoding in which `version` stores the most.
    pub fn of(version: Version) -> Self {
        match version {
            Version::Redis70 | Version::Redis72 => Self::Plain,
            Version::Redis74 => Self::Redis,
            Version::Valkey9 => Self::Valkey,
        }
    }

    /// Writes the type, the name and the number of fields of a hash.
    pub fn put_start(self, out: &mut BytesMut, name: &[u8], fields: u64) {
        out.put_u8(match self {
            Self::Plain => hash::HASH,
            Self::Redis => hash::EXPIRING,
            Self::Valkey => hash::EXPIRING_VALKEY,
        });
        put_string(out, name);
        if self == Self::Redis {
            // With 1 as the base, the relative time of a field equals its expiry time. The groups that share a
            // namespace then need not agree on their earliest expiry time.
            out.put_u64_le(1);
        }
        put_length(out, fields);
    }

    fn put_field(self, out: &mut BytesMut, name: &[u8], value: &[u8], expiry_ms: Option<u64>) {
        if self == Self::Redis {
            put_length(out, expiry_ms.unwrap_or(0));
        }
        put_string(out, name);
        put_string(out, value);
        if self == Self::Valkey {
            out.put_i64_le(expiry_ms.map_or(-1, u64::cast_signed));
        }
    }
}

/// The fields of a hash that have not expired.
pub(super) struct Hash {
    fields: Elements,
    pub len: u64,
    /// True if at least one of the fields has an expiry time.
    pub has_expiry: bool,
}

impl Hash {
    /// Opens the hash at `key`. Reads all its fields if some of them may expire.
    pub fn open(kv: &mut dyn Kv, key: &Key<'_>) -> Result<Self, StoreError> {
        let fields = Elements::of(&key.record, key.db, key.name)?.at(key.now_ms)?;
        if next_field_expiry(&key.record).is_none() {
            return Ok(Self { len: fields.len()?, fields, has_expiry: false });
        }
        let (mut len, mut has_expiry) = (0, false);
        fields.each_field(kv, &mut |_, _, expiry_ms| {
            len += 1;
            has_expiry |= expiry_ms.is_some();
            ControlFlow::Continue(())
        })?;
        Ok(Self { fields, len, has_expiry })
    }

    pub fn write_fields(
        &self,
        kv: &mut dyn Kv,
        form: HashForm,
        out: &mut Chunks<'_>,
    ) -> Result<(), StoreError> {
        if self.has_expiry && form == HashForm::Plain {
            return Err(StoreError::Engine("this RDB version cannot store expiring hash fields".into()));
        }
        let mut fields = Counted { out, declared: self.len, written: 0 };
        self.fields.each_field(kv, &mut |name, value, expiry_ms| {
            fields.add(|out| form.put_field(out, name, value, expiry_ms))
        })?;
        fields.finish()
    }
}
