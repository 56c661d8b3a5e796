//! Implements [`DataType`] for strings.

use std::ops::ControlFlow;

use bytes::{BufMut, Bytes, BytesMut};

use super::{
    Chunks, DataType, Decoded, Dialect, Exported, Input, Key, MemKv, PrintScore, RestoreError, Target, Value,
    Version,
};
use crate::number::parse_i64;
use crate::rdb_codec::payload::{FOOTER_BYTES, VERSION, seal};
use crate::rdb_codec::write::{put_length, put_string};
use crate::{Kv, Record, StoreError, StringForm, Text};

/// The RDB type byte of a string value.
const STRING: u8 = 0;
/// The maximum size, in bytes, of the length prefix of an RDB string.
const LENGTH_BYTES_MAX: usize = 9;
/// The length of the longest string for which Redis uses the `embstr` encoding.
const EMBSTR_BYTES_MAX: usize = 44;

pub(super) struct Strings;

impl DataType for Strings {
    fn encoding(&self, record: &Record) -> &'static str {
        match record.form {
            _ if record.large => "raw",
            StringForm::Raw => "raw",
            StringForm::Natural if parse_i64(&record.payload).is_some() => "int",
            _ if record.payload.len() <= EMBSTR_BYTES_MAX => "embstr",
            _ => "raw",
        }
    }

    fn check(&self, kv: &MemKv, head: &[u8], record: &Record) -> u64 {
        match Text::under(record, head).expect("a readable head record") {
            Text::Whole(_) => 0,
            Text::Chunked(chunks) => chunks.check(&mut kv.clone()),
        }
    }

    fn dump(&self, kv: &mut dyn Kv, key: &Key<'_>, _: PrintScore) -> Result<Bytes, StoreError> {
        let text = &Text::of(key.record.clone(), key.db, key.name)?.all(kv)?;
        let mut out = BytesMut::with_capacity(1 + LENGTH_BYTES_MAX + text.len() + FOOTER_BYTES);
        out.put_u8(STRING);
        put_string(&mut out, text);
        seal(&mut out, VERSION);
        Ok(out.freeze())
    }

    fn export(&self, kv: &mut dyn Kv, key: &Key<'_>, _: Version, out: &mut Chunks<'_>) -> Exported {
        if !key.record.large {
            put_string(key.start(out, STRING), &key.record.payload);
            return Ok(());
        }
        let text = Text::of(key.record.clone(), key.db, key.name)?;
        put_length(key.start(out, STRING), text.len() as u64);
        text.each(kv, 0..text.len(), &mut |_, piece| {
            out.bytes.put_slice(piece);
            out.spill();
            ControlFlow::Continue(())
        })
    }

    fn read<'a>(&self, form: u8, _: Dialect, input: &mut Input<'a>) -> Decoded<'a> {
        (form == STRING).then(|| input.string().map(Value::String))
    }
}

pub(super) fn store(text: &[u8], target: Target<'_, '_>) -> Result<(), RestoreError> {
    target.keyspace.put_string(target.entry, text, target.expiry_ms);
    Ok(())
}
