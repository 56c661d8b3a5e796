//! Turns a value into commands that every version of Redis and Valkey since 7.0 takes, if it has the value's type.

use bytes::{Bytes, BytesMut};
use datatypes::{
    rdb::{self, Value},
    stream::StreamEntry,
    types,
    vector_set::{Member, VectorSetValue},
};

use super::Recorder;
use crate::{
    CommandError, Id,
    handler::{print_score, vector_set::STORED_VECTOR},
    rdb_export::Version,
};

/// The most elements, and about the most bytes, in one command.
const ELEMENTS_MAX: usize = 512;
const BYTES_MAX: usize = 256 << 10;

/// A receiver of commands, each given as its id and its arguments.
pub type Emit<'a, E> = dyn FnMut(Id, &[&[u8]]) -> Result<(), E> + 'a;

/// Emits commands that add the elements of `value` to `key`, or append its string. Returns false, and emits nothing, for the
/// types that only RESTORE can give. The commands are for Miraft, which then stores exactly this value.
pub fn add_elements<E>(key: &[u8], value: &Value<'_>, emit: &mut Emit<'_, E>) -> Result<bool, E> {
    match value {
        Value::String(text) => {
            let mut pieces = text.chunks(BYTES_MAX).chain(text.is_empty().then_some(&[][..]));
            pieces.try_for_each(|piece| emit(Id::Append, &[key, piece]))?;
        }
        Value::List(elements) => in_groups(Id::Rpush, key, elements.iter().map(|it| [it.clone()]), emit)?,
        Value::Set(set) => in_groups(Id::Sadd, key, set.members.iter().map(|it| [it.clone()]), emit)?,
        Value::SortedSet(elements) => {
            let pairs = elements.iter().map(|it| [print_score(it.score).into(), it.member.clone()]);
            in_groups(Id::Zadd, key, pairs, emit)?;
        }
        Value::Hash(fields) => {
            in_groups(Id::Hset, key, fields.iter().map(|it| [it.name.clone(), it.value.clone()]), emit)?
        }
        Value::ExpiringHash(fields) => {
            in_groups(Id::Hset, key, fields.iter().map(|it| [it.name.clone(), it.value.clone()]), emit)?;
            for (name, when_ms) in fields.iter().filter_map(|field| Some((&field.name, field.expiry_ms?))) {
                emit(Id::Hpexpireat, &[key, when_ms.to_string().as_bytes(), b"FIELDS", b"1", name])?;
            }
        }
        Value::VectorSet(VectorSetValue { shape, members }) => {
            let dimensions = shape.dimensions.to_string();
            let links = shape.links.to_string();
            let reduce: &[&[u8]] =
                if shape.projected_from > 0 { &[b"REDUCE", dimensions.as_bytes()] } else { &[] };
            for Member { name, vector, attributes } in members {
                let numbers = Vec::from_iter(shape.input(vector).into_iter().flat_map(f32::to_le_bytes));
                let option = shape.quantization.option().as_bytes();
                let stored = vector.to_bytes();
                let mut words = [
                    &[key, STORED_VECTOR, &stored],
                    reduce,
                    &[b"FP32", &numbers, name, option, b"M", links.as_bytes()],
                ]
                .concat();
                words.extend([b"SETATTR", &attributes[..]].into_iter().filter(|_| !attributes.is_empty()));
                emit(Id::Vadd, &words)?;
            }
        }
        Value::Stream(_) | Value::Json(_) | Value::Array(_) | Value::Bloom(_) => return Ok(false),
    }
    Ok(true)
}

/// Returns the arguments of a command without what only Miraft knows.
pub fn portable_arguments<'a>(id: Id, args: &[&'a [u8]]) -> Vec<&'a [u8]> {
    match (id, args) {
        (Id::Vadd, [key, STORED_VECTOR, _, rest @ ..]) => [&[*key], rest].concat(),
        _ => args.to_vec(),
    }
}

/// Emits the XADD of one entry.
pub fn add_entry<E>(key: &[u8], entry: &StreamEntry, emit: &mut Emit<'_, E>) -> Result<(), E> {
    let id = entry.id.to_string();
    emit(
        Id::Xadd,
        &Vec::from_iter([key, id.as_bytes()].into_iter().chain(entry.fields.iter().map(|word| &word[..]))),
    )
}

fn in_groups<E, const N: usize>(
    id: Id,
    key: &[u8],
    elements: impl Iterator<Item = [Bytes; N]>,
    emit: &mut Emit<'_, E>,
) -> Result<(), E> {
    let mut elements = elements.peekable();
    let mut words = Vec::new();
    let mut bytes = 0;
    while let Some(element) = elements.next() {
        bytes += element.iter().map(Bytes::len).sum::<usize>();
        words.extend(element);
        if elements.peek().is_none() || words.len() >= N * ELEMENTS_MAX || bytes >= BYTES_MAX {
            emit(id, &Vec::from_iter([key].into_iter().chain(words.iter().map(|word| &word[..]))))?;
            (words, bytes) = (Vec::new(), 0);
        }
    }
    Ok(())
}

impl Recorder<'_> {
    /// Records the whole value of a key. The first command is DEL or SET, so nothing depends on the key's earlier value.
    pub(super) fn value(&mut self, db: u8, name: &[u8]) -> Result<(), CommandError> {
        let Some(record) = self.record(db, name)? else { return self.put_in(db, Id::Del, &[name]) };
        let expiry = record.expiry_ms.map(|when_ms| when_ms.to_string());
        if record.kind == datatypes::Type::String {
            let text = datatypes::Text::of(record, db, name)?.all(self.kv)?;
            return match &expiry {
                Some(when) => self.put_in(db, Id::Set, &[name, &text, b"PXAT", when.as_bytes()]),
                None => self.put_in(db, Id::Set, &[name, &text]),
            };
        }
        let payload = types::Key { db, name, record, now_ms: self.cx.now_ms }.dump(self.kv, print_score)?;
        let value = rdb::restore(&payload).map_err(|_| CommandError::TooMuchAtOnce)?;
        self.put_in(db, Id::Del, &[name])?;
        if !add_elements(name, &value, &mut |id, args| self.put_in(db, id, &portable_arguments(id, args)))? {
            let payload = self.portable(&value, &payload)?;
            self.put_in(db, Id::Restore, &[name, b"0", &payload])?;
        }
        expiry.map_or(Ok(()), |when| self.put_in(db, Id::Pexpireat, &[name, when.as_bytes()]))
    }

    /// Returns the payload of a value in a version that the server at the end of the way back reads. Fails if that server
    /// lacks the command that makes such a value.
    fn portable(&self, value: &Value<'_>, payload: &Bytes) -> Result<Bytes, CommandError> {
        let lacks = |id: Id| self.kv.journal_refuses(id as u16);
        let maker = match value {
            Value::Json(_) => Id::JsonSet,
            Value::Bloom(_) => Id::BfAdd,
            Value::Array(_) => Id::Arset,
            Value::Stream(stream) if stream.groups.iter().any(|group| !group.released.is_empty()) => {
                Id::Xnack
            }
            _ => Id::Xadd,
        };
        if lacks(maker) {
            return Err(CommandError::NoWayBack(maker.spec().full_name));
        }
        Ok(match value {
            // XNACK came with the version in which a stream is dumped with its producers.
            Value::Stream(stream) if !stream.is_recent() || lacks(Id::Xnack) => {
                rdb::dump_stream(stream, Version::Redis70 as u16)
            }
            // The value of a module has its own version, so the payload's would only shut older servers out.
            Value::Json(_) | Value::Bloom(_) => {
                let mut body = BytesMut::from(rdb::unseal(payload).expect("the payload was just read"));
                rdb::seal(&mut body, rdb::VERSION_REDIS_5);
                body.freeze()
            }
            _ => payload.clone(),
        })
    }
}
