//! Encodes and decodes Bloom filters in the RDB format of the Redis [module](super::module) RedisBloom.
//!
//! ```text
//! items  layers  options  [expansion, since encoding 4]  layer*            unsigned unless noted
//! layer := capacity  error:double  hashes  bits-per-item:double  bits  log2  bytes:string  items
//! ```

use bytes::{Bytes, BytesMut};

use super::RdbError;
use super::module::{self, put_double, put_unsigned, read_double, read_unsigned};
use super::read::Input;
use crate::bloom::{BloomValue, Header, Layer};
use crate::record::Type;

const ENCODING: u64 = 4;
/// The encoding of filters that always double in size.
const ENCODING_DOUBLING: u64 = 3;

/// Writes everything between the type byte and the first layer.
pub(crate) fn put_start(out: &mut BytesMut, header: &Header) {
    module::put_id(out, Type::Bloom, ENCODING);
    for number in [header.items(), header.layers.len() as u64, header.options.into(), header.expansion.into()]
    {
        put_unsigned(out, number);
    }
}

/// Writes a layer up to its bytes, which must follow.
pub(crate) fn start_layer(out: &mut BytesMut, layer: &Layer) {
    put_unsigned(out, layer.capacity);
    put_double(out, layer.error_rate);
    put_unsigned(out, layer.hashes.into());
    put_double(out, layer.bits_per_item);
    put_unsigned(out, layer.bytes * 8);
    put_unsigned(out, layer.log2.into());
    module::start_string(out, layer.bytes);
}

pub(crate) fn end_layer(out: &mut BytesMut, layer: &Layer) {
    put_unsigned(out, layer.items);
}

pub(crate) fn read(input: &mut Input<'_>) -> Result<BloomValue, RdbError> {
    let encoding = module::read_id(input, Type::Bloom, &[ENCODING, ENCODING_DOUBLING])?;
    let _items = read_unsigned(input)?;
    let count = read_unsigned(input)?;
    let options = read_small(input)?;
    let expansion = if encoding == ENCODING { read_small(input)? } else { 2 };
    let mut value =
        BloomValue { header: Header { options, expansion, layers: Vec::new() }, bits: Vec::new() };
    for _ in 0..count {
        let capacity = read_unsigned(input)?;
        let error_rate = read_double(input)?;
        let hashes = read_small(input)?;
        let bits_per_item = read_double(input)?;
        let bits = read_unsigned(input)?;
        let log2 = read_small(input)?;
        let content = Bytes::from(module::read_string(input)?.into_owned());
        input.hold(size_of::<Layer>() + content.len())?;
        let bytes = content.len() as u64;
        let items = read_unsigned(input)?;
        if bits != bytes * 8 {
            return Err(RdbError::Unsupported("module"));
        }
        value.header.layers.push(Layer { bytes, items, capacity, error_rate, bits_per_item, hashes, log2 });
        value.bits.push(content);
    }
    module::read_end(input)?;
    if value.header.is_valid() { Ok(value) } else { Err(RdbError::Unsupported("module")) }
}

fn read_small<T: TryFrom<u64>>(input: &mut Input<'_>) -> Result<T, RdbError> {
    read_unsigned(input)?.try_into().map_err(|_| RdbError::Format)
}
