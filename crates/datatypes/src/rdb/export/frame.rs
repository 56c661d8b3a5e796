//! Encodes the parts of an RDB file that belong to no single group: its header, the function libraries and indexes, the
//! start of each namespace, and the checksum.

use bytes::{BufMut, Bytes, BytesMut};

use super::{Common, Version};
use crate::rdb_codec::library::LIBRARY;
use crate::rdb_codec::opcode::{AUXILIARY, END, INDEXES_FIELD, SELECT};
use crate::rdb_codec::payload::crc64;
use crate::rdb_codec::write::{put_length, put_string};
use crate::stream::StreamId;
use crate::types::export::HashForm;

/// The frame of one RDB file. All bytes of the file must come from it or pass through it, in order.
pub struct Frame {
    version: Version,
    /// The checksum of the file so far.
    crc: u64,
}

impl Frame {
    /// Starts a file of the moment `time_ms`, and returns its first bytes, which contain the `common` parts, and the
    /// `cursor` after which the change stream goes on.
    pub fn begin(common: &Common, time_ms: u64, cursor: Option<StreamId>) -> (Self, Bytes) {
        let &Common { version, ref libraries, ref indexes } = common;
        let header = match version {
            Version::Valkey9 => format!("VALKEY{:03}", version as u8),
            _ => format!("REDIS{:04}", version as u8),
        };
        let mut out = BytesMut::from(header.as_bytes());
        out.put_u8(AUXILIARY);
        put_string(&mut out, b"ctime");
        put_string(&mut out, (time_ms / 1000).to_string().as_bytes());
        if let Some(cursor) = cursor {
            out.put_u8(AUXILIARY);
            put_string(&mut out, b"miraft-changes-cursor");
            put_string(&mut out, cursor.to_string().as_bytes());
        }
        if !indexes.is_empty() {
            out.put_u8(AUXILIARY);
            put_string(&mut out, INDEXES_FIELD);
            put_string(&mut out, indexes);
        }
        for code in libraries {
            out.put_u8(LIBRARY);
            put_string(&mut out, code);
        }
        let mut frame = Self { version, crc: 0 };
        let bytes = frame.pass(out.freeze());
        (frame, bytes)
    }

    /// Adds bytes that an exporter has encoded to the checksum, and returns them.
    pub fn pass(&mut self, bytes: Bytes) -> Bytes {
        self.crc = crc64(self.crc, &bytes);
        bytes
    }

    /// Returns the start of the hash that stands for a namespace. Its `fields` fields must follow.
    pub fn namespace(&mut self, db: u8, name: &[u8], fields: u64) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(SELECT);
        put_length(&mut out, db.into());
        HashForm::of(self.version).put_start(&mut out, name, fields);
        self.pass(out.freeze())
    }

    /// Returns the last bytes of the file.
    pub fn end(self) -> Bytes {
        [&[END][..], &crc64(self.crc, &[END]).to_le_bytes()].concat().into()
    }
}
