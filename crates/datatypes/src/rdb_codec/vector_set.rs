//! Encodes and decodes vector sets in the RDB format of Redis's [module](super::module) for them.
//!
//! ```text
//! dimensions  count  quantization + 256 × M  flags  [projected-from  matrix:string]  element*      unsigned unless noted
//! element := name:string  [attributes:string]  numbers:string  n  n × unsigned          the last is norm + 2^32 × range
//! ```
//!
//! The other numbers of an element are the links of Redis's graph, which the decoder skips. Miraft has no such graph, and so writes
//! an encoding of its own without them and without the matrix. Redis refuses that, rather than load a set in which it finds nothing.

use bytes::{BufMut, Bytes, BytesMut};

use super::{
    RdbError,
    module::{self, put_unsigned, read_unsigned},
    read::Input,
};
use crate::{
    record::Type,
    vector_set::{Member, Quantization, Shape, Vector, VectorSetValue},
    vectors::floats,
};

const ENCODING_REDIS: u64 = 0;
const ENCODING_OWN: u64 = 1023;
const IS_PROJECTED: u64 = 1;
const HAS_ATTRIBUTES: u64 = 2;

/// Writes everything between the type byte and the first element.
pub(crate) fn put_start(out: &mut BytesMut, shape: Shape, count: u64) {
    module::put_id(out, Type::VectorSet, ENCODING_OWN);
    let projected_from = Some(shape.projected_from as u64).filter(|dimensions| *dimensions > 0);
    let flags = HAS_ATTRIBUTES | projected_from.map_or(0, |_| IS_PROJECTED);
    let numbers =
        [shape.dimensions as u64, count, shape.quantization as u64 | u64::from(shape.links) << 8, flags];
    numbers.into_iter().chain(projected_from).for_each(|number| put_unsigned(out, number));
}

pub(crate) fn put_member(out: &mut BytesMut, Member { name, vector, attributes }: &Member) {
    for text in [name, attributes, &vector.numbers] {
        module::start_string(out, text.len() as u64);
        out.put_slice(text);
    }
    put_unsigned(out, 1);
    put_unsigned(out, u64::from(vector.norm.to_bits()) | u64::from(vector.range.to_bits()) << 32);
}

pub(crate) fn read(input: &mut Input<'_>) -> Result<VectorSetValue, RdbError> {
    let encoding = module::read_id(input, Type::VectorSet, &[ENCODING_REDIS, ENCODING_OWN])?;
    let dimensions = read_unsigned(input)? as usize;
    let count = read_unsigned(input)?;
    let settings = read_unsigned(input)?;
    let flags = read_unsigned(input)?;
    let projected_from = if flags & IS_PROJECTED == 0 { 0 } else { read_unsigned(input)? as usize };
    let quantization = Quantization::of(settings as u8).ok_or(RdbError::Format)?;
    let shape = Shape { dimensions, projected_from, links: (settings >> 8) as u16, quantization };
    if !shape.is_valid() || count == 0 {
        return Err(RdbError::Format);
    }
    if flags & IS_PROJECTED != 0 && encoding == ENCODING_REDIS {
        let matrix = module::read_string(input)?;
        let is_known = |(at, found): (usize, f32)| {
            (found - shape.projection(at / projected_from, at % projected_from)).abs() < 1e-6
        };
        // Earlier versions of Redis project by a random matrix.
        if matrix.len() != 4 * dimensions * projected_from || !floats(&matrix).enumerate().all(is_known) {
            return Err(RdbError::Unsupported("module"));
        }
    }
    let members = (0..count)
        .map(|_| read_member(input, shape, flags & HAS_ATTRIBUTES != 0))
        .collect::<Result<_, _>>()?;
    module::read_end(input)?;
    Ok(VectorSetValue { shape, members })
}

fn read_member(input: &mut Input<'_>, shape: Shape, has_attributes: bool) -> Result<Member, RdbError> {
    let name = read_text(input)?;
    let attributes = if has_attributes { read_text(input)? } else { Bytes::new() };
    let numbers = read_text(input)?;
    let count = read_unsigned(input)?;
    let last = (0..count).try_fold(None, |_, _| read_unsigned(input).map(Some))?;
    let last = last.filter(|_| numbers.len() == shape.vector_bytes()).ok_or(RdbError::Format)?;
    let vector =
        Vector { norm: f32::from_bits(last as u32), range: f32::from_bits((last >> 32) as u32), numbers };
    Ok(Member { name, vector, attributes })
}

fn read_text(input: &mut Input<'_>) -> Result<Bytes, RdbError> {
    let text = module::read_string(input)?;
    input.hold(text.len())?;
    Ok(text.into_owned().into())
}
