//! Implements [`DataType`] for JSON documents.

use bytes::{Bytes, BytesMut};

use super::{
    Chunks, DataType, Decoded, Dialect, Exported, Input, Key, MemKv, PrintScore, RestoreError, Target, Value,
    Version,
};
use crate::json::{Document, DocumentError, Json, check, text_of};
use crate::rdb_codec::json;
use crate::rdb_codec::module::{self, MODULE};
use crate::rdb_codec::payload::{VERSION, seal};
use crate::{Kv, Record, StoreError, Type};

pub(super) struct Documents;

impl DataType for Documents {
    fn encoding(&self, _: &Record) -> &'static str {
        "raw"
    }

    fn check(&self, kv: &MemKv, head: &[u8], record: &Record) -> u64 {
        check(&mut kv.clone(), record, head)
    }

    fn dump(&self, kv: &mut dyn Kv, key: &Key<'_>, _: PrintScore) -> Result<Bytes, StoreError> {
        let mut out = BytesMut::new();
        json::write(&mut out, &text_of(kv, &key.record, key.db, key.name)?);
        seal(&mut out, VERSION);
        Ok(out.freeze())
    }

    fn export(&self, kv: &mut dyn Kv, key: &Key<'_>, _: Version, out: &mut Chunks<'_>) -> Exported {
        json::put_document(key.start(out, MODULE), &text_of(kv, &key.record, key.db, key.name)?);
        Ok(())
    }

    fn read<'a>(&self, form: u8, _: Dialect, input: &mut Input<'a>) -> Decoded<'a> {
        // This also refuses the types of all modules that Miraft lacks.
        let is_other = |kind| module::is_next(*input, kind);
        (form == MODULE && !is_other(Type::Bloom) && !is_other(Type::VectorSet))
            .then(|| json::read(input).map(Value::Json))
    }
}

pub(super) fn store(root: Json, target: Target<'_, '_>) -> Result<(), RestoreError> {
    match target.keyspace.put_document(target.entry, Document::new(root), target.expiry_ms) {
        Ok(()) => Ok(()),
        Err(DocumentError::Json(error)) => Err(RestoreError::Json(error)),
        Err(DocumentError::Store(error)) => Err(error.into()),
    }
}
