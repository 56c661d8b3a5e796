//! The stored forms of bookings and verdicts. Numbers are varints unless noted, and a list begins with its length.
//!
//! ```text
//! FF 14 01 bundle:u64be  →  home  legs  session  seq  deadline_ms  [place]  [cut]  [limit]  len follows  commands
//! FF 14 02 home:u64be    →  done:u64le
//! FF 14 03 group:u64be   →  confirmed  ( bundle  [commit_ms]  [cut] )*
//! ```

use std::ops::ControlFlow;

use bytes::Bytes;
use commands::wire::{put_bytes, take_bytes};
use datatypes::{System, varint};
use proto::v1::{Batch, BundleBooking, BundleVerdict, BundleVerdicts, Leg};

use crate::{
    engine::EngineError,
    group::store::{Span, memory::Layer, state::GroupState},
};

#[derive(Clone, Copy)]
pub enum Kind {
    Booking = 1,
    /// The number of a home's verdicts that this group has executed.
    Done = 2,
    /// The verdicts of this home that a group has not confirmed.
    Verdicts = 3,
}

impl Kind {
    pub fn key(self, id: u64) -> Vec<u8> {
        [&System::Bundle.key(self as u8)[..], &id.to_be_bytes()].concat()
    }

    /// Returns all records of this kind, each with the id in its key.
    pub fn load<T>(
        self,
        state: &GroupState,
        decode: impl Fn(u64, &[u8]) -> Option<T>,
    ) -> Result<Vec<(u64, T)>, EngineError> {
        let [from, to] = [self as u8, self as u8 + 1].map(|kind| System::Bundle.key(kind));
        let mut found = Vec::new();
        state.scan(&Layer::<()>::default(), Span::forward(&from, &to), &mut |stored, value| {
            let id = u64::from_be_bytes(*stored.last_chunk().expect("the key ends with an id"));
            found.push((id, decode(id, value).expect("a record about bundles is well formed")));
            ControlFlow::Continue(())
        })?;
        Ok(found)
    }
}

fn put_list<T: Copy + Into<u64>>(out: &mut Vec<u8>, numbers: &[T]) {
    varint::put(out, numbers.len() as u64);
    numbers.iter().for_each(|&number| varint::put(out, number.into()));
}

fn take_list<T: TryFrom<u64>>(rest: &mut &[u8]) -> Option<Vec<T>> {
    (0..varint::take(rest)?).map(|_| T::try_from(varint::take(rest)?).ok()).collect()
}

pub fn encode_booking(batch: &Batch, booking: &BundleBooking) -> Bytes {
    let leg = batch.leg.as_ref().expect("only a leg is booked");
    let mut out = Vec::new();
    for number in [leg.home, leg.legs.into(), batch.session, batch.seq, booking.deadline_ms] {
        varint::put(&mut out, number);
    }
    put_list(&mut out, &leg.places);
    put_list(&mut out, &booking.cuts);
    put_list(&mut out, &Vec::from_iter(batch.limits.iter().map(|limit| limit.cast_unsigned())));
    put_bytes(&mut out, &batch.follows);
    out.extend_from_slice(&batch.commands);
    out.into()
}

pub fn decode_booking(bundle: u64, mut rest: &[u8]) -> Option<(Batch, BundleBooking)> {
    let [home, legs, session, seq, deadline_ms] = [(); 5].map(|()| varint::take(&mut rest));
    let legs = u32::try_from(legs?).ok()?;
    let leg = Leg { bundle, home: home?, legs, places: take_list(&mut rest)? };
    let booking = BundleBooking { bundle, legs, deadline_ms: deadline_ms?, cuts: take_list(&mut rest)? };
    let batch = Batch {
        session: session?,
        seq: seq?,
        leg: Some(Box::new(leg)),
        limits: take_list(&mut rest)?.into_iter().map(u64::cast_signed).collect(),
        follows: Bytes::copy_from_slice(take_bytes(&mut rest).ok()?),
        commands: Bytes::copy_from_slice(rest),
        ..Batch::default()
    };
    Some((batch, booking))
}

pub fn encode_verdicts(open: &BundleVerdicts) -> Vec<u8> {
    let mut out = Vec::new();
    varint::put(&mut out, open.confirmed);
    for verdict in &open.verdicts {
        varint::put(&mut out, verdict.bundle);
        put_list(&mut out, verdict.commit_ms.as_slice());
        put_list(&mut out, &verdict.cuts);
    }
    out
}

pub fn decode_verdicts(mut rest: &[u8]) -> Option<BundleVerdicts> {
    let mut open = BundleVerdicts { confirmed: varint::take(&mut rest)?, verdicts: Vec::new() };
    while !rest.is_empty() {
        open.verdicts.push(BundleVerdict {
            bundle: varint::take(&mut rest)?,
            commit_ms: take_list(&mut rest)?.pop(),
            cuts: take_list(&mut rest)?,
        });
    }
    Some(open)
}
