//! Encodes one key as an entry of an RDB file: the parts that all types share, and the hashes, which
//! namespaces need too.

use std::ops::ControlFlow;

use bytes::{BufMut, Bytes, BytesMut};

use super::Key;
use crate::Elements;
use crate::kv::{Kv, StoreError};
use crate::layout::next_field_expiry;
use crate::rdb_codec::opcode::EXPIRY_MS;
use crate::rdb_codec::write::{put_length, put_string};
use crate::rdb_codec::{Version, hash};

/// The most bytes in one [`Piece::Bytes`].
pub const CHUNK_BYTES: usize = 128 << 10;

/// A piece of one group's share of an RDB file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Piece {
    /// Encoded bytes, which may end in the middle of a key.
    Bytes(Bytes),
    /// The start of this group's share of a namespace. The bytes up to the next such piece are its fields.
    Namespace { db: u8, name: Bytes, fields: u64 },
}

/// The buffer that collects encoded bytes and emits them in chunks.
pub(crate) struct Chunks<'a> {
    pub bytes: BytesMut,
    pub emit: &'a mut dyn FnMut(Piece),
}

impl Chunks<'_> {
    /// Emits all full chunks.
    pub fn spill(&mut self) {
        while self.bytes.len() >= CHUNK_BYTES {
            (self.emit)(Piece::Bytes(self.bytes.split_to(CHUNK_BYTES).freeze()));
        }
    }

    pub fn flush(&mut self) {
        self.spill();
        if !self.bytes.is_empty() {
            (self.emit)(Piece::Bytes(self.bytes.split().freeze()));
        }
    }
}

impl Key<'_> {
    /// Writes the key's expiry time, type, name and value.
    pub(crate) fn write(
        &self,
        kv: &mut dyn Kv,
        version: Version,
        out: &mut Chunks<'_>,
    ) -> Result<(), StoreError> {
        self.record.kind.implementation().export(kv, self, version, out)?;
        out.spill();
        Ok(())
    }

    pub(super) fn put_expiry(&self, out: &mut BytesMut) {
        if let Some(when_ms) = self.record.expiry_ms {
            out.put_u8(EXPIRY_MS);
            out.put_u64_le(when_ms);
        }
    }

    /// Writes everything that precedes the value, and returns the buffer for the value.
    pub(super) fn start<'b>(&self, out: &'b mut Chunks<'_>, kind: u8) -> &'b mut BytesMut {
        self.put_expiry(&mut out.bytes);
        out.bytes.put_u8(kind);
        put_string(&mut out.bytes, self.name);
        &mut out.bytes
    }

    pub(super) fn start_collection<'b, 'c>(
        &self,
        out: &'b mut Chunks<'c>,
        kind: u8,
        len: u64,
    ) -> Counted<'b, 'c> {
        put_length(self.start(out, kind), len);
        Counted::new(out, len)
    }
}

/// A writer of a declared number of elements. Any other number would make the rest of the file unreadable.
pub(crate) struct Counted<'a, 'b> {
    out: &'a mut Chunks<'b>,
    declared: u64,
    written: u64,
}

impl<'a, 'b> Counted<'a, 'b> {
    pub fn new(out: &'a mut Chunks<'b>, declared: u64) -> Self {
        Self { out, declared, written: 0 }
    }

    /// Begins the DUMP payload of a collection.
    pub fn of_dump(out: &'a mut Chunks<'b>, kind: u8, len: u64) -> Self {
        out.bytes.put_u8(kind);
        put_length(&mut out.bytes, len);
        Self::new(out, len)
    }

    /// Returns the buffer, for bytes that are no element.
    pub fn buffer(&mut self) -> &mut BytesMut {
        &mut self.out.bytes
    }

    pub fn add(&mut self, put: impl FnOnce(&mut BytesMut)) -> ControlFlow<()> {
        put(&mut self.out.bytes);
        self.written += 1;
        self.out.spill();
        ControlFlow::Continue(())
    }

    pub fn finish(self) -> Result<(), StoreError> {
        if self.written == self.declared {
            Ok(())
        } else {
            Err(StoreError::Corrupt("length of a collection"))
        }
    }
}

/// The encoding of a hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HashForm {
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
            Version::Redis74 | Version::Redis88 => Self::Redis,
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
pub(crate) struct Hash {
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
        let mut len = 0;
        let mut has_expiry = false;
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
        let mut fields = Counted::new(out, self.len);
        self.fields.each_field(kv, &mut |name, value, expiry_ms| {
            fields.add(|out| form.put_field(out, name, value, expiry_ms))
        })?;
        fields.finish()
    }
}
