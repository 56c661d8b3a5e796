//! The commands that change a vector set.

use bytes::Bytes;
use datatypes::vector_set::{DIMENSIONS_MAX, Member, Quantization, Shape};
use datatypes::{Type, WriteView};
use resp::Reply;

use super::super::{Outcome, keyspace, typed_entry};
use super::{BAD_VECTOR, EFFORTS, number_in, take_vector};
use crate::args::is;
use crate::error::VectorSetError;
use crate::{Args, CommandError, Cx};

const LINKS_DEFAULT: u16 = 16;
/// The option after VADD's key that gives the stored form of its vector. Only Miraft knows it, so the journal leaves it out.
pub const STORED_VECTOR: &[u8] = b"_STORED";

/// The arguments of VADD.
struct Addition<'a> {
    vector: Vec<f32>,
    name: &'a [u8],
    shape: Shape,
    attributes: Option<&'a [u8]>,
    /// The stored form of the vector, which an import gives so that it is not rounded twice.
    stored: Option<&'a [u8]>,
}

impl<'a> Addition<'a> {
    fn parse(mut words: &[&'a [u8]]) -> Result<Self, CommandError> {
        let mut reduced = None;
        let mut stored = None;
        if let [STORED_VECTOR, bytes, rest @ ..] = words {
            (stored, words) = (Some(*bytes), rest);
        }
        if let [option, dimensions, rest @ ..] = words
            && is(option, "REDUCE")
        {
            reduced = Some(number_in(1..=DIMENSIONS_MAX, dimensions, "").map_err(|_| BAD_VECTOR)?);
            words = rest;
        }
        let vector = take_vector(&mut words)?;
        let shape = Shape {
            dimensions: Some(reduced.unwrap_or(vector.len()))
                .filter(|it| *it <= vector.len())
                .ok_or(BAD_VECTOR)?,
            projected_from: reduced.map_or(0, |_| vector.len()),
            links: LINKS_DEFAULT,
            quantization: Quantization::Int8,
        };
        let mut words = words.iter().copied();
        let name = words.next().ok_or(CommandError::WrongArity("VADD"))?;
        let mut addition = Self { vector, name, shape, attributes: None, stored };
        let unknown = || CommandError::Specific("ERR invalid option after element");
        while let Some(option) = words.next() {
            let mut value = || words.next().ok_or_else(unknown);
            match Quantization::ALL.into_iter().find(|known| is(option, known.option())) {
                Some(quantization) => addition.shape.quantization = quantization,
                None if is(option, "M") => {
                    addition.shape.links = number_in(4..=4096, value()?, "ERR invalid M")? as u16
                }
                None if is(option, "SETATTR") => addition.attributes = Some(value()?),
                // These two only tune how Redis builds its graph.
                None if is(option, "EF") => _ = number_in(EFFORTS, value()?, "ERR invalid EF")?,
                None if is(option, "CAS") => {}
                None => return Err(unknown()),
            }
        }
        Ok(addition)
    }

    /// Fails unless the element fits a set of this shape.
    fn check(&self, own: Shape) -> Result<(), CommandError> {
        let asked = self.shape;
        let given = self.vector.len();
        Err(if asked.quantization != own.quantization {
            CommandError::Specific("ERR asked quantization mismatch with existing vector set")
        } else if asked.links != own.links {
            CommandError::Specific("ERR asked M value mismatch with existing vector set")
        } else if asked.projected_from > 0 && own.projected_from == 0 {
            CommandError::Specific("ERR cannot add projection to existing set without projection")
        } else if asked.dimensions != own.dimensions || asked.projected_from == 0 && own.projected_from > 0 {
            VectorSetError::Dimensions(given, own.dimensions).into()
        } else if asked.projected_from != own.projected_from {
            VectorSetError::ProjectedDimensions(given, own.projected_from).into()
        } else {
            return Ok(());
        })
    }
}

/// Executes `VADD key [REDUCE dimensions] vector element [option…]`.
pub fn vadd(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let addition = Addition::parse(args.from(1))?;
    let mut keyspace = keyspace(kv, cx);
    let entry = typed_entry(&mut keyspace, args.at(0)?, Type::VectorSet)?;
    let mut set = match entry.live() {
        None => keyspace.create_vector_set(entry, addition.shape, None)?,
        Some(_) => keyspace.edit_vector_set(entry)?.ok_or(CommandError::NoSuchKey)?,
    };
    addition.check(set.shape())?;
    let Addition { vector, name, shape, attributes, stored } = addition;
    let attributes = match attributes {
        Some(given) => Bytes::copy_from_slice(given),
        None => set.get(name)?.map(|old| old.attributes).unwrap_or_default(),
    };
    let vector = match stored {
        Some(bytes) => shape.vector_of(bytes).ok_or(BAD_VECTOR)?,
        None => shape.encode(&if shape.projected_from > 0 { shape.project(vector) } else { vector }),
    };
    let is_new = set.put(&Member { name: Bytes::copy_from_slice(name), vector, attributes })?;
    set.save()?;
    Ok(Reply::Bool(is_new))
}

pub fn vrem(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let entry = typed_entry(&mut keyspace, args.at(0)?, Type::VectorSet)?;
    let Some(mut set) = keyspace.edit_vector_set(entry)? else { return Ok(Reply::Bool(false)) };
    let existed = set.remove(args.at(1)?)?;
    set.save()?;
    Ok(Reply::Bool(existed))
}

pub fn vsetattr(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let entry = typed_entry(&mut keyspace, args.at(0)?, Type::VectorSet)?;
    let Some(mut set) = keyspace.edit_vector_set(entry)? else { return Ok(Reply::Bool(false)) };
    let Some(member) = set.get(args.at(1)?)? else { return Ok(Reply::Bool(false)) };
    set.put(&Member { attributes: Bytes::copy_from_slice(args.at(2)?), ..member })?;
    set.save()?;
    Ok(Reply::Bool(true))
}
