//! Lets long requests take turns to arrive, so that their beginnings do not fill the memory of all clients (ADR 56).

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, Sleep, sleep},
};

use crate::clients::Clients;

/// The length in bytes from which a request needs a permit.
pub(super) const LONG_BYTES: usize = 1 << 20;
/// The time that a permit has at first, and that it gains for each [`LONG_BYTES`] that arrive.
const PERMIT: Duration = Duration::from_secs(1);
/// The most time that a permit has left, which is how long a sender that falls silent keeps others waiting.
const PERMIT_MAX: Duration = Duration::from_secs(10);

/// The stage of the request that a client is sending.
pub enum LongRequest {
    None,
    Waiting(usize, Pin<Box<dyn Future<Output = Option<OwnedSemaphorePermit>>>>),
    Arriving {
        bytes: usize,
        _room: Option<OwnedSemaphorePermit>,
        ends: Pin<Box<Sleep>>,
        /// The bytes for which the permit has gained its time, or that had arrived before it.
        counted: usize,
    },
    /// The permit has ended. The request needs another once this many bytes have arrived.
    Late(usize),
}

impl LongRequest {
    /// Notes that the incomplete request has at least this many bytes, of which some have `arrived`.
    pub fn expect(&mut self, bytes: usize, arrived: usize, clients: &Clients) {
        let needs_permit = match self {
            Self::None => bytes >= LONG_BYTES,
            Self::Late(until) => arrived >= *until,
            Self::Waiting(..) | Self::Arriving { .. } => false,
        };
        if needs_permit {
            *self = Self::Waiting(bytes, Box::pin(clients.room_for_request(bytes)));
        }
    }

    /// Notes that the request is complete, or will never be.
    #[inline]
    pub fn end(&mut self) {
        if !matches!(self, Self::None) {
            *self = Self::None;
        }
    }

    /// Returns the bytes that there is room for, and that are therefore read even while no command may be executed.
    pub fn room(&self) -> usize {
        if let Self::Arriving { bytes, .. } = self { *bytes } else { 0 }
    }

    /// Returns true if the request must wait for its permit. A permit does not end while all has `arrived` and the proxy itself
    /// `is_held_up`.
    #[inline]
    pub fn must_wait(
        &mut self,
        arrived: usize,
        is_held_up: impl FnOnce() -> bool,
        cx: &mut Context<'_>,
    ) -> bool {
        if let Self::Waiting(bytes, room) = self {
            let Poll::Ready(_room) = room.as_mut().poll(cx) else { return true };
            *self = Self::Arriving { bytes: *bytes, _room, ends: Box::pin(sleep(PERMIT)), counted: arrived };
        }
        let Self::Arriving { bytes, ends, counted, .. } = self else { return false };
        let gained = arrived.saturating_sub(*counted) / LONG_BYTES;
        if gained > 0 {
            *counted += gained * LONG_BYTES;
            let extended = ends.deadline() + PERMIT * gained as u32;
            ends.as_mut().reset(extended.min(Instant::now() + PERMIT_MAX));
        }
        if ends.as_mut().poll(cx).is_ready() {
            if arrived >= *bytes && is_held_up() {
                ends.as_mut().reset(Instant::now() + PERMIT);
                let _ = ends.as_mut().poll(cx);
            } else {
                *self = Self::Late(arrived + LONG_BYTES);
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    const MIB: usize = 1 << 20;

    fn requests<const N: usize>(clients: &Clients, lengths: [usize; N]) -> [LongRequest; N] {
        lengths.map(|bytes| {
            let mut request = LongRequest::None;
            request.expect(bytes, 0, clients);
            request
        })
    }

    fn waiting<const N: usize>(
        requests: &mut [LongRequest; N],
        arrived: usize,
        is_held_up: bool,
    ) -> [bool; N] {
        let mut cx = Context::from_waker(Waker::noop());
        requests.each_mut().map(|request| request.must_wait(arrived, || is_held_up, &mut cx))
    }

    #[tokio::test(start_paused = true)]
    async fn requests_wait_in_order_but_not_long_for_a_silent_sender() {
        let mut requests = requests(&Clients::new(0).within(8 * MIB), [4 * MIB, 99 * MIB, MIB, 1000]);
        for (arrived, is_held_up) in [(0, false), (4 * MIB, false), (4 * MIB, true)] {
            assert_eq!(waiting(&mut requests, arrived, is_held_up), [false, true, true, false]);
            sleep(3 * PERMIT).await;
        }
        assert_eq!(waiting(&mut requests, 4 * MIB, false), [false, false, true, false]);
        assert_eq!(requests.each_ref().map(LongRequest::room), [0, 99 * MIB, 0, 0]);
        requests[1].end();
        assert_eq!(waiting(&mut requests, 0, false), [false; 4]);
        sleep(2 * PERMIT).await;
        waiting(&mut requests, 1000, true);
        assert_eq!(requests[2].room(), 0, "congestion does not excuse a slow sender");
    }

    #[tokio::test(start_paused = true)]
    async fn a_sender_may_pause_for_a_while_and_after_that_needs_another_permit() {
        let clients = Clients::new(0).within(64 * MIB);
        let mut requests = requests(&clients, [36 * MIB; 2]);
        for (arrived, pause) in
            [(0, PERMIT / 2), (3 * MIB, 3 * PERMIT), (20 * MIB, 9 * PERMIT), (20 * MIB, 2 * PERMIT)]
        {
            assert_eq!(waiting(&mut requests, arrived, false), [false, true]);
            sleep(pause).await;
        }
        for (arrived, waits) in [(20 * MIB, false), (21 * MIB - 1, false), (21 * MIB, true)] {
            requests[0].expect(36 * MIB, arrived, &clients);
            assert_eq!(waiting(&mut requests, arrived, false), [waits, false]);
        }
    }
}
