//! Implements [`DataType`] for JSON documents.

use bytes::{Bytes, BytesMut};

use super::{
    Chunks, DataType, Decoded, Dialect, Exported, Input, Key, MemKv, PrintScore, RestoreError, Target, Value,
    Version,
};
use crate::json::{Document, Json};
use crate::rdb_codec::json;
use crate::rdb_codec::payload::{VERSION, seal};
use crate::{Kv, Record, StoreError};

pub(super) struct Documents;

impl DataType for Documents {
    fn encoding(&self, _: &Record) -> &'static str {
        "raw"
    }

    fn check(&self, _: &MemKv, _: &[u8], record: &Record) -> u64 {
        let document = Document::read(&record.payload).expect("a readable document");
        assert_eq!(document.payload().expect("a document within bounds"), record.payload);
        0
    }

    fn dump(&self, _: &mut dyn Kv, key: &Key<'_>, _: PrintScore) -> Result<Bytes, StoreError> {
        let mut out = BytesMut::new();
        json::write(&mut out, &key.record.payload);
        seal(&mut out, VERSION);
        Ok(out.freeze())
    }

    fn export(&self, _: &mut dyn Kv, key: &Key<'_>, _: Version, out: &mut Chunks<'_>) -> Exported {
        json::put_document(key.start(out, json::MODULE), &key.record.payload);
        Ok(())
    }

    fn read<'a>(&self, form: u8, _: Dialect, input: &mut Input<'a>) -> Decoded<'a> {
        (form == json::MODULE).then(|| json::read(input).map(Value::Json))
    }
}

pub(super) fn store(root: Json, target: Target<'_, '_>) -> Result<(), RestoreError> {
    let record = Document::new(root).record(target.expiry_ms).map_err(RestoreError::Json)?;
    target.keyspace.put(target.entry, &record);
    Ok(())
}
