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

/// The length in bytes from which a request needs a turn.
const LONG_BYTES: usize = 1 << 20;
/// The time for which a slow sender keeps others waiting.
const TURN: Duration = Duration::from_secs(1);
/// The bytes that must arrive within a turn for it to be renewed.
const TURN_BYTES: usize = 4 << 20;

/// The stage of the request that a client is sending.
pub enum LongRequest {
    None,
    Waiting(usize, Pin<Box<dyn Future<Output = Option<OwnedSemaphorePermit>>>>),
    Arriving {
        bytes: usize,
        _room: Option<OwnedSemaphorePermit>,
        ends: Pin<Box<Sleep>>,
        /// The bytes that had arrived when the turn began.
        arrived_before: usize,
    },
    /// The turn has ended, and the rest is read without one.
    Late,
}

impl LongRequest {
    /// Notes that the incomplete request has at least this many bytes.
    pub fn expect(&mut self, bytes: usize, clients: &Clients) {
        if bytes >= LONG_BYTES && matches!(self, Self::None) {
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

    /// Returns true if the request must wait for its turn. A turn is renewed if enough has `arrived` in it, or if all has
    /// arrived and the proxy itself `is_held_up`.
    #[inline]
    pub fn must_wait(
        &mut self,
        arrived: usize,
        is_held_up: impl FnOnce() -> bool,
        cx: &mut Context<'_>,
    ) -> bool {
        if let Self::Waiting(bytes, room) = self {
            let Poll::Ready(_room) = room.as_mut().poll(cx) else { return true };
            *self =
                Self::Arriving { bytes: *bytes, _room, ends: Box::pin(sleep(TURN)), arrived_before: arrived };
        }
        if let Self::Arriving { bytes, ends, arrived_before, .. } = self
            && ends.as_mut().poll(cx).is_ready()
        {
            let is_fast = arrived >= std::mem::replace(arrived_before, arrived) + TURN_BYTES;
            if is_fast || arrived >= *bytes && is_held_up() {
                ends.as_mut().reset(Instant::now() + TURN);
                let _ = ends.as_mut().poll(cx);
            } else {
                *self = Self::Late;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_wait_in_order_but_not_long_for_a_slow_sender() {
        let (clients, mut cx) = (Clients::new(0).within(8 << 20), Context::from_waker(Waker::noop()));
        let mut requests = [4 << 20, 99 << 20, 1 << 20, 1000].map(|bytes| {
            let mut request = LongRequest::None;
            request.expect(bytes, &clients);
            request
        });
        let mut waiting = |requests: &mut [LongRequest; 4], arrived, is_held_up| {
            requests.each_mut().map(|request| request.must_wait(arrived, || is_held_up, &mut cx))
        };
        for (arrived, is_held_up) in [(0, false), (TURN_BYTES, false), (TURN_BYTES, true)] {
            assert_eq!(waiting(&mut requests, arrived, is_held_up), [false, true, true, false]);
            sleep(2 * TURN).await;
        }
        assert_eq!(waiting(&mut requests, TURN_BYTES, false), [false, false, true, false]);
        assert_eq!(requests.each_ref().map(LongRequest::room), [0, 99 << 20, 0, 0]);
        requests[1].end();
        assert_eq!(waiting(&mut requests, 0, false), [false; 4]);
        sleep(2 * TURN).await;
        waiting(&mut requests, 1000, true);
        assert_eq!(requests[2].room(), 0, "congestion does not excuse a slow sender");
    }
}
