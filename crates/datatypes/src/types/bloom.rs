//! Implements [`DataType`] for Bloom filters.

use bytes::{BufMut, Bytes, BytesMut};

use super::export::{CHUNK_BYTES, Piece};
use super::{
    Chunks, DataType, Decoded, Dialect, Exported, Input, Key, MemKv, PrintScore, RestoreError, Target, Value,
    Version,
};
use crate::bloom::{Bloom, BloomValue};
use crate::rdb_codec::bloom;
use crate::rdb_codec::module::{self, MODULE};
use crate::rdb_codec::payload::{VERSION, seal};
use crate::{Kv, Record, StoreError, Type};

pub(super) struct Filters;

impl DataType for Filters {
    fn encoding(&self, _: &Record) -> &'static str {
        "raw"
    }

    fn check(&self, kv: &MemKv, head: &[u8], record: &Record) -> u64 {
        Bloom::under(record, head).expect("a readable head record");
        let prefix = record.parts(head).expect("the id of a filter").from;
        let blocks = kv.pairs().filter(|(stored, _)| stored.starts_with(&prefix)).count();
        assert!(blocks > 0, "a filter without its first block");
        blocks as u64
    }

    fn dump(&self, kv: &mut dyn Kv, key: &Key<'_>, _: PrintScore) -> Result<Bytes, StoreError> {
        let mut payload = BytesMut::from(&[MODULE][..]);
        let emit = &mut |piece| {
            if let Piece::Bytes(bytes) = piece {
                payload.put(bytes);
            }
        };
        let mut out = Chunks { bytes: BytesMut::new(), emit };
        write(kv, key, &mut out)?;
        out.flush();
        seal(&mut payload, VERSION);
        Ok(payload.freeze())
    }

    fn export(&self, kv: &mut dyn Kv, key: &Key<'_>, _: Version, out: &mut Chunks<'_>) -> Exported {
        key.start(out, MODULE);
        write(kv, key, out)
    }

    fn read<'a>(&self, form: u8, _: Dialect, input: &mut Input<'a>) -> Decoded<'a> {
        (form == MODULE && module::is_next(*input, Type::Bloom)).then(|| bloom::read(input).map(Value::Bloom))
    }
}

/// Writes a filter without the type byte that precedes it.
fn write(kv: &mut dyn Kv, key: &Key<'_>, out: &mut Chunks<'_>) -> Exported {
    let filter = Bloom::of(&key.record, key.db, key.name)?;
    bloom::put_start(&mut out.bytes, &filter.header);
    for (range, layer) in filter.header.placed() {
        bloom::start_layer(&mut out.bytes, layer);
        for start in range.clone().step_by(CHUNK_BYTES) {
            out.bytes.put_slice(&filter.read(kv, start..range.end.min(start + CHUNK_BYTES))?);
            out.spill();
        }
        bloom::end_layer(&mut out.bytes, layer);
    }
    module::put_end(&mut out.bytes);
    Ok(())
}

pub(super) fn store(value: BloomValue, target: Target<'_, '_>) -> Result<(), RestoreError> {
    let mut filter = target.keyspace.create_bloom(target.entry, value.header, target.expiry_ms)?;
    let mut offset = 0;
    for bits in value.bits {
        filter.write(offset, &bits)?;
        offset += bits.len();
    }
    filter.save();
    Ok(())
}
