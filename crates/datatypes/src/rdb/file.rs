//! Decodes an RDB file one item at a time, so that the caller needs memory for one key only.
//!
//! ```text
//! file := ("REDIS" 4 digits | "VALKEY" 3 digits)  item*  FF  crc:u64le       no CRC before version 5; 0: unchecked
//! item := FE db:length | FB length length | FA name:string value:string | F4 length length length
//!       | F5 library:string | F7 module data | F2 hash template
//!       | 6B idle:length | 79 slot:length                                     in files of Redis Enterprise
//!       | (FC ms:i64le | FD s:i32le | F8 idle:length | F9 frequency:u8 | F1)*  type:u8  key:string  value
//! ```
//!
//! Access times and eviction hints are skipped.

use bytes::{BufMut, Bytes, BytesMut};

use super::{RdbError, unsupported, value};
use crate::number::parse_i64;
use crate::rdb_codec::library::{LIBRARY, LIBRARY_PRE_GA};
use crate::rdb_codec::opcode::{
    AUXILIARY, DATABASE_SIZES, END, ENTERPRISE_IDLE_TIME, ENTERPRISE_SLOT, EXPIRY_MS, EXPIRY_S, FREQUENCY,
    HASH_TEMPLATE, IDLE_TIME, INDEXES_FIELD, MODULE_DATA, NO_EVICTION, SELECT, SLOT_IMPORT_OR_KEY_METADATA,
    SLOT_SIZES,
};
use crate::rdb_codec::payload::{Dialect, crc64, seal};
use crate::rdb_codec::read::Input;
use crate::rdb_codec::template::{self, Templates};

/// The length of the header of an RDB file, in bytes.
pub const HEADER_BYTES: usize = 9;
const FIRST_VERSION_WITH_CHECKSUM: u16 = 5;

/// A key of an RDB file, in the form that RESTORE takes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Key {
    pub db: u64,
    pub name: Bytes,
    /// The time at which the key expires, in Unix milliseconds; at least 1.
    pub expiry_ms: Option<u64>,
    /// The value as a DUMP payload.
    pub payload: Bytes,
}

/// One decoded item of an RDB file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Item {
    Key(Key),
    /// The source code of a function library.
    Library(Bytes),
    /// The record with the definitions of the search indexes of a file that Miraft has written.
    Indexes(Bytes),
    /// Data that Miraft cannot store and that the reader has skipped: the name of its type, and its key.
    Unsupported {
        kind: String,
        key: Bytes,
    },
    /// An item without data of its own, such as the selection of a database.
    Metadata,
    /// The end of the file, whose checksum is correct.
    End,
}

/// The reason why an RDB file cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FileError {
    #[error("it is no RDB file")]
    Header,
    #[error("it has RDB version {0}, which this build does not know")]
    Version(u16),
    #[error("its checksum is wrong")]
    Checksum,
    #[error("it was saved during a slot migration and has only part of the keys of those slots")]
    SlotImport,
    #[error("it has an item of type {0}, which neither Redis nor Valkey writes")]
    ForeignType(u8),
    #[error(transparent)]
    Value(#[from] RdbError),
}

/// The purpose for which a server wrote an RDB file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Purpose {
    #[default]
    Dump,
    /// The start of an append-only file of Redis 4 to 6, in which commands follow.
    Preamble,
    /// The first file of an append-only directory.
    Base,
}

/// The facts that an RDB file states about itself, before its first key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FileInfo {
    pub purpose: Purpose,
    /// The time of the file's snapshot, in Unix seconds.
    pub saved_s: Option<u64>,
    /// The database that is selected when the commands for a replica begin.
    pub stream_db: u64,
}

/// The state that the items of one RDB file share.
#[derive(Debug)]
pub struct Reader {
    pub(super) version: u16,
    pub(super) dialect: Dialect,
    /// The checksum of all bytes consumed so far.
    pub(super) crc: u64,
    pub(super) db: u64,
    /// The expiry time of the next key.
    pub(super) expiry_ms: Option<u64>,
    last_key: Bytes,
    templates: Templates,
    info: FileInfo,
}

impl Reader {
    /// Checks the first bytes of a file, and returns the reader for the items after them.
    pub fn new(header: &[u8; HEADER_BYTES]) -> Result<Self, FileError> {
        let (digits, dialect) = match (header.strip_prefix(b"REDIS"), header.strip_prefix(b"VALKEY")) {
            (Some(digits), _) => (digits, Dialect::Redis),
            (_, Some(digits)) => (digits, Dialect::Valkey),
            _ => return Err(FileError::Header),
        };
        let version =
            str::from_utf8(digits).ok().and_then(|text| text.parse().ok()).ok_or(FileError::Header)?;
        if Dialect::of(version) != Some(dialect) {
            return Err(FileError::Version(version));
        }
        let (crc, (last_key, templates, info)) = (crc64(0, header), Default::default());
        Ok(Self { version, dialect, crc, db: 0, expiry_ms: None, last_key, templates, info })
    }

    /// Returns the facts that the items so far have stated about the file.
    pub fn info(&self) -> FileInfo {
        self.info
    }

    /// Decodes the item at the front of `bytes`, and returns it with its length in bytes. Returns `None` if
    /// the item is incomplete: the caller then repeats the call with more bytes.
    pub fn next_item(&mut self, bytes: &[u8]) -> Result<Option<(Item, usize)>, FileError> {
        let mut input = Input::new(bytes);
        let item = self.decode(&mut input);
        if input.ran_out() {
            return Ok(None);
        }
        let consumed = bytes.len() - input.len();
        self.crc = crc64(self.crc, &bytes[..consumed]);
        Ok(Some((item?, consumed)))
    }

    /// Decodes one item. Changes the reader only after the last byte of the item has been read.
    fn decode(&mut self, input: &mut Input<'_>) -> Result<Item, FileError> {
        let is_redis = self.dialect == Dialect::Redis;
        match input.byte()? {
            END => return self.end(input),
            LIBRARY => return Ok(Item::Library(input.text()?)),
            LIBRARY_PRE_GA => return Err(RdbError::Unsupported("function-of-a-release-candidate").into()),
            SLOT_IMPORT_OR_KEY_METADATA if !is_redis => return Err(FileError::SlotImport),
            SLOT_IMPORT_OR_KEY_METADATA => return Err(RdbError::Unsupported("key-metadata").into()),
            SELECT => self.db = input.length()?,
            EXPIRY_MS => self.expire_next_key(i64::from_le_bytes(input.array()?)),
            EXPIRY_S => self.expire_next_key(i64::from(i32::from_le_bytes(input.array()?)) * 1000),
            AUXILIARY => return Ok(self.auxiliary(&input.string()?, &input.string()?)),
            HASH_TEMPLATE if is_redis => self.templates.define(input)?,
            NO_EVICTION if is_redis => {}
            MODULE_DATA => return Ok(module_data(input)?),
            FREQUENCY => input.byte().map(drop)?,
            IDLE_TIME | ENTERPRISE_IDLE_TIME | ENTERPRISE_SLOT => skip_lengths(input, 1)?,
            DATABASE_SIZES => skip_lengths(input, 2)?,
            SLOT_SIZES => skip_lengths(input, 3)?,
            // Forks number their additions in the gap between the types and the opcodes of Redis.
            kind @ 65..NO_EVICTION => return Err(FileError::ForeignType(kind)),
            kind => return Ok(self.key(kind, input)?),
        }
        Ok(Item::Metadata)
    }

    fn auxiliary(&mut self, name: &[u8], value: &[u8]) -> Item {
        match (name, value) {
            (b"ctime", _) => self.info.saved_s = parse_i64(value).and_then(|time| time.try_into().ok()),
            (b"repl-stream-db", _) => {
                self.info.stream_db = parse_i64(value).and_then(|db| db.try_into().ok()).unwrap_or(0);
            }
            (INDEXES_FIELD, _) => return Item::Indexes(Bytes::copy_from_slice(value)),
            (b"aof-preamble", b"1") => self.info.purpose = Purpose::Preamble,
            (b"aof-base", b"1") => self.info.purpose = Purpose::Base,
            // KeyDB writes the expiry times of single members after their key.
            (b"keydb-subexpire-when", _) => {
                return Item::Unsupported { kind: "member-expiry".into(), key: self.last_key.clone() };
            }
            _ => {}
        }
        Item::Metadata
    }

    fn expire_next_key(&mut self, when_ms: i64) {
        self.expiry_ms = Some(when_ms.max(1).cast_unsigned());
    }

    fn key(&mut self, kind: u8, input: &mut Input<'_>) -> Result<Item, RdbError> {
        let name = input.text()?;
        let start = *input;
        let item = match self.payload(kind, input) {
            Ok(payload) => {
                Item::Key(Key { db: self.db, name: name.clone(), expiry_ms: self.expiry_ms, payload })
            }
            Err(RdbError::Unsupported(type_name)) => {
                *input = start;
                Item::Unsupported { kind: unsupported::skip(input, kind, type_name)?, key: name.clone() }
            }
            Err(error) => return Err(error),
        };
        (self.expiry_ms, self.last_key) = (None, name);
        Ok(item)
    }

    /// Validates the value of a key, and returns it as a DUMP payload.
    fn payload(&self, kind: u8, input: &mut Input<'_>) -> Result<Bytes, RdbError> {
        let start = *input;
        let mut payload = BytesMut::new();
        if self.dialect == Dialect::Redis && matches!(kind, template::LISTPACK_BY_ID | template::ARRAY_BY_ID)
        {
            self.templates.expand(input, kind, &mut payload)?;
        } else {
            value::parse(kind, self.dialect, input)?.check_distinct()?;
            payload.put_u8(kind);
            payload.put_slice(input.since(&start));
        }
        seal(&mut payload, self.version);
        Ok(payload.freeze())
    }

    fn end(&self, input: &mut Input<'_>) -> Result<Item, FileError> {
        if self.version >= FIRST_VERSION_WITH_CHECKSUM {
            let stored = u64::from_le_bytes(input.array()?);
            if stored != 0 && stored != crc64(self.crc, &[END]) {
                return Err(FileError::Checksum);
            }
        }
        Ok(Item::End)
    }
}

/// Decodes the global data of a module. A module that is loaded but unused writes only numbers.
fn module_data(input: &mut Input<'_>) -> Result<Item, RdbError> {
    let (name, first) = crate::rdb_codec::module::skip(input)?;
    let kind = match name.as_str() {
        _ if first.is_empty() => return Ok(Item::Metadata),
        "ft_index0" | "Vk-Search" => "search-indexes".to_owned(),
        "scdtype00" => "search-dictionaries".to_owned(),
        _ => name,
    };
    Ok(Item::Unsupported { kind, key: Bytes::copy_from_slice(first.strip_suffix(b"\0").unwrap_or(&first)) })
}

fn skip_lengths(input: &mut Input<'_>, count: usize) -> Result<(), RdbError> {
    (0..count).try_for_each(|_| input.length().map(drop))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use super::super::{Value, restore};
    use super::*;
    use crate::rdb_codec::listpack;

    /// Decodes a file that arrives one byte at a time, and returns its items except metadata.
    fn items(header: &[u8; HEADER_BYTES], body: &[u8]) -> Result<Vec<Item>, FileError> {
        let (mut reader, mut items, mut start) = (Reader::new(header)?, Vec::new(), 0);
        for end in 0..=body.len() {
            if let Some((item, consumed)) = reader.next_item(&body[start..end])? {
                start += consumed;
                items.extend(Some(item).filter(|item| *item != Item::Metadata));
            }
        }
        Ok(items)
    }

    fn fields(payload: &[u8]) -> Vec<Bytes> {
        let Ok(Value::Hash(fields)) = restore(payload) else { panic!("no hash") };
        fields.into_iter().flat_map(|field| [field.name, field.value]).collect()
    }

    fn packed(items: &[&str]) -> Vec<u8> {
        let listpack = listpack::write(items.iter().map(|item| item.as_bytes()));
        [&[listpack.len() as u8], &listpack[..]].concat()
    }

    #[test]
    fn a_file_of_redis_2_has_expiry_in_seconds_and_no_checksum() {
        let items = items(b"REDIS0003", b"\xFE\x02\xFD\x05\0\0\0\0\x01a\x01x\0\x01b\x01y\xFF").unwrap();
        let [Item::Key(a), Item::Key(b), Item::End] = &items[..] else { panic!("{items:?}") };
        assert_eq!((a.db, &a.name[..], a.expiry_ms, b.expiry_ms), (2, &b"a"[..], Some(5000), None));
        assert_eq!(restore(&b.payload), Ok(Value::String(b"y"[..].into())));
    }

    #[test]
    fn template_hashes_become_plain_hashes() {
        let body =
            [&b"\xF2\x07\x02\x01f\x01g\x20\x01a\x07\x01x\x01y\xF1\x1E\x01b"[..], &packed(&["7", "x", "y"])];
        let items = items(b"REDIS0015", &body.concat()).unwrap();
        let [Item::Key(a), Item::Key(b)] = &items[..] else { panic!("{items:?}") };
        let mut payloads = vec![a.payload.clone(), b.payload.clone()];
        for body in [
            [&b"\x1D\0"[..], &packed(&["f", "g"]), &packed(&["7", "x", "y"])].concat(),
            b"\x1F\x01\x02\x01f\x01g\x01x\x01y".to_vec(),
        ] {
            let mut payload = BytesMut::from(&body[..]);
            seal(&mut payload, 15);
            payloads.push(payload.freeze());
        }
        for payload in payloads {
            assert_eq!(fields(&payload), ["f", "x", "g", "y"]);
        }
    }

    #[test]
    fn data_of_modules_and_of_keydb_is_named_and_skipped() {
        let module = b"\x07\x01b\x81\x34\x16\xE5\xA2\x89\xBE\xF8\x04\x02\x09\x04\0\0\0\0\0\0\0\0\x05\x01x\0";
        let cron = b"\x40\x01c\x01s\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\x01k\0";
        let member = b"\x02\x01s\x01\x01m\xFA\x13keydb-subexpire-key\x01m\xFA\x14keydb-subexpire-when\x015";
        let items = items(b"REDIS0009", &[&module[..], cron, member].concat()).unwrap();
        let unsupported =
            |kind: &str, key: &'static str| Item::Unsupported { kind: kind.into(), key: key.into() };
        assert_eq!(items[..2], [unsupported("NBbloom--", "b"), unsupported("cron", "c")]);
        assert_matches!(&items[2], Item::Key(key) if key.name == "s");
        assert_eq!(items[3..], [unsupported("member-expiry", "s")]);
    }

    #[test]
    fn unreadable_files_say_why() {
        for (header, body, error) in [
            (b"REDIS0011", &b"\xFF\x01\0\0\0\0\0\0\0"[..], FileError::Checksum),
            (b"REDIS0018", b"", FileError::Version(18)),
            (b"VALKEY011", b"", FileError::Version(11)),
            (b"*1\r\n$4\r\nP", b"", FileError::Header),
            (b"VALKEY080", b"\xF3", FileError::SlotImport),
            (b"REDIS0012", b"\x65", FileError::ForeignType(101)),
            (b"VALKEY081", b"\x17\x01k", RdbError::Unsupported("path-hash").into()),
            (b"REDIS0017", b"\x21\x01k", RdbError::Unsupported("roaring-bitmap").into()),
            (b"REDIS0015", b"\x20\x01k\x09", RdbError::Format.into()),
            // A member, and a field of a template, occur twice.
            (b"REDIS0011", b"\x02\x01k\x02\x01m\x01m", RdbError::Format.into()),
            (b"REDIS0015", b"\xF2\x07\x02\x01f\x01f", RdbError::Format.into()),
        ] {
            assert_eq!(items(header, body), Err(error));
        }
    }

    proptest! {
        #[test]
        fn every_key_of_random_bytes_can_be_restored(
            body in prop::collection::vec(prop_oneof![0..40u8, 240..=255u8], 0..64),
        ) {
            for header in [b"REDIS0017", b"VALKEY080"] {
                for item in items(header, &body).unwrap_or_default() {
                    if let Item::Key(key) = item {
                        prop_assert!(restore(&key.payload).is_ok());
                    }
                }
            }
        }
    }
}
