//! Stores vector sets: named vectors with attributes, among which the most similar ones are found (ADR 94).
//!
//! ```text
//! head record  payload := id:u64be  count:u64be  attributed:u64be  dimensions:u32be  projected-from:u32be  links:u16be  quantization:u8
//! parts        … id:u64be 00 name          → number:u32be
//!              … id:u64be 01 number:u32be  → norm:f32le  range:f32le  numbers  name-length:varint  name  attributes
//!              … id:u64be 02 …             → the partitions of the numbers
//! ```
//!
//! A set has at least one element. Its numbers run from 0 without gaps, so that a random element costs one read.

mod edit;
mod filter;
mod similar;
mod vector;

use std::ops::ControlFlow;

use bytes::{Buf, BufMut, Bytes};

pub use self::{
    edit::VectorSetEdit,
    filter::{Filter, FilterError},
    similar::Wanted,
    vector::{DIMENSIONS_MAX, Quantization, Shape, Vector},
};
use crate::{
    Kv, Record, StoreError,
    key::{self, PART_PREFIX},
    record::corrupt,
    varint,
    vectors::{Metric, Partitions},
};

const NAMES: u8 = 0;
const ELEMENTS: u8 = 1;
const PARTITIONS: u8 = 2;
const PAYLOAD_BYTES: usize = 35;
const CORRUPT: StoreError = StoreError::Corrupt("element of a vector set");

/// A handle to a vector set.
#[derive(Debug, Clone, Copy)]
pub struct VectorSet {
    prefix: [u8; PART_PREFIX],
    pub shape: Shape,
    /// The number of elements, and of those that have attributes.
    pub count: u64,
    pub attributed: u64,
}

/// One element of a vector set.
#[derive(Debug, Clone, PartialEq)]
pub struct Member {
    pub name: Bytes,
    pub vector: Vector,
    /// Any text, of which filters understand a JSON object. An empty one is none.
    pub attributes: Bytes,
}

/// An entire vector set in memory, as RESTORE decodes it.
#[derive(Debug, Clone, PartialEq)]
pub struct VectorSetValue {
    pub shape: Shape,
    /// The elements, at least one.
    pub members: Vec<Member>,
}

impl Member {
    fn encode(&self) -> Bytes {
        let Vector { norm, range, numbers } = &self.vector;
        let mut out = [&norm.to_le_bytes()[..], &range.to_le_bytes(), numbers].concat();
        varint::put(&mut out, self.name.len() as u64);
        [&out[..], &self.name, &self.attributes].concat().into()
    }

    fn decode(shape: Shape, mut stored: Bytes) -> Result<Self, StoreError> {
        let mut rest = stored.get(8 + shape.vector_bytes()..).ok_or(CORRUPT)?;
        let name_bytes =
            varint::take(&mut rest).filter(|bytes| *bytes <= rest.len() as u64).ok_or(CORRUPT)?;
        let mut name = stored.slice(stored.len() - rest.len()..);
        let attributes = name.split_off(name_bytes as usize);
        let norm = stored.get_f32_le();
        let range = stored.get_f32_le();
        Ok(Self {
            name,
            vector: Vector { norm, range, numbers: stored.split_to(shape.vector_bytes()) },
            attributes,
        })
    }
}

impl VectorSetValue {
    /// Returns true if two sets differ at most by the rounding that VADD of their vectors causes.
    pub fn is_like(&self, other: &Self) -> bool {
        let [ours, theirs] = [self, other].map(|set| {
            let mut members = Vec::from_iter(&set.members);
            members.sort_unstable_by_key(|member| &member.name);
            members
        });
        let is_same = |(a, b): (&&Member, &&Member)| {
            (&a.name, &a.attributes) == (&b.name, &b.attributes) && self.shape.are_alike(&a.vector, &b.vector)
        };
        self.shape == other.shape && ours.len() == theirs.len() && ours.iter().zip(&theirs).all(is_same)
    }
}

impl VectorSet {
    /// Opens the set in `record`, which is stored at `key` in database `db`.
    pub fn of(record: &Record, db: u8, key: &[u8]) -> Result<Self, StoreError> {
        Self::under(record, &key::head_buf(db, key))
    }

    pub(crate) fn under(record: &Record, head: &[u8]) -> Result<Self, StoreError> {
        let parts =
            record.parts(head).filter(|_| record.payload.len() == PAYLOAD_BYTES).ok_or_else(corrupt)?;
        let mut rest = &record.payload[8..];
        let count = rest.get_u64();
        let attributed = rest.get_u64();
        let shape = Shape {
            dimensions: rest.get_u32() as usize,
            projected_from: rest.get_u32() as usize,
            links: rest.get_u16(),
            quantization: Quantization::of(rest.get_u8()).ok_or_else(corrupt)?,
        };
        if shape.is_valid() {
            Ok(Self { prefix: parts.from, shape, count, attributed })
        } else {
            Err(corrupt())
        }
    }

    fn payload(&self) -> Bytes {
        let mut out = self.prefix[PART_PREFIX - 8..].to_vec();
        out.put_u64(self.count);
        out.put_u64(self.attributed);
        out.put_u32(self.shape.dimensions as u32);
        out.put_u32(self.shape.projected_from as u32);
        out.put_u16(self.shape.links);
        out.put_u8(self.shape.quantization as u8);
        out.into()
    }

    fn key(&self, kind: u8, rest: &[u8]) -> Vec<u8> {
        [&self.prefix[..], &[kind], rest].concat()
    }

    pub(crate) fn partitions(&self) -> Partitions {
        let prefix = self.key(PARTITIONS, &[]);
        let dimensions = self.shape.dimensions;
        Partitions { prefix, dimensions, metric: Metric::Cosine, id_bytes: size_of::<u32>() }
    }

    /// Returns the vector by which the partitions place the element with this encoded number.
    pub(crate) fn direction(&self, kv: &mut dyn Kv, id: &[u8]) -> Result<Vec<f32>, StoreError> {
        Ok(self.shape.direction(&self.by_id(kv, id)?.vector))
    }

    /// Returns the encoded number of the element with this name.
    fn id_of(&self, kv: &mut dyn Kv, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        kv.get(&self.key(NAMES, name))
    }

    fn by_id(&self, kv: &mut dyn Kv, id: &[u8]) -> Result<Member, StoreError> {
        Member::decode(self.shape, kv.get(&self.key(ELEMENTS, id))?.ok_or(CORRUPT)?)
    }

    pub fn contains(&self, kv: &mut dyn Kv, name: &[u8]) -> Result<bool, StoreError> {
        Ok(self.id_of(kv, name)?.is_some())
    }

    pub fn get(&self, kv: &mut dyn Kv, name: &[u8]) -> Result<Option<Member>, StoreError> {
        self.id_of(kv, name)?.map(|id| self.by_id(kv, &id)).transpose()
    }

    /// Returns the element with a number below the count.
    pub fn at(&self, kv: &mut dyn Kv, number: u64) -> Result<Member, StoreError> {
        self.by_id(kv, &(number as u32).to_be_bytes())
    }

    /// Visits all elements in the order of their numbers.
    pub fn each<E: From<StoreError>>(
        &self,
        kv: &mut dyn Kv,
        visit: &mut dyn FnMut(Member) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut result = Ok(());
        kv.scan(&self.key(ELEMENTS, &[]), &self.key(PARTITIONS, &[]), &mut |_, stored| {
            result = Member::decode(self.shape, Bytes::copy_from_slice(stored))
                .map_err(E::from)
                .and_then(&mut *visit);
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        result
    }

    /// Returns, in order, up to `most` of the names from `from` on and before `to`.
    pub fn names(
        &self,
        kv: &mut dyn Kv,
        from: &[u8],
        to: Option<&[u8]>,
        most: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        let from = self.key(NAMES, from);
        let to = to.map_or_else(|| self.key(ELEMENTS, &[]), |to| self.key(NAMES, to));
        let mut names = Vec::new();
        if from < to && most > 0 {
            kv.scan(&from, &to, &mut |stored, _| {
                names.push(Bytes::copy_from_slice(&stored[PART_PREFIX + 1..]));
                if names.len() < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
        }
        Ok(names)
    }
}
