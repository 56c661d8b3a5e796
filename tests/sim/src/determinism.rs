//! Derives from the seed the randomness and time that libraries request directly from the operating system,
//! such as hash seeds and timestamps. The `sim` binary redirects those C library calls to this module.
//!
//! Only the simulation thread is affected, and only between [`enter`] and [`leave`]. RocksDB's background
//! threads keep the real clock, or their timed waits would never end.

use std::cell::Cell;

use super::rng;

/// The simulated start time, in ms since 1970. It is constant so that timestamps are reproducible.
pub const EPOCH_MS: u64 = 1_750_000_000_000;

#[derive(Clone, Copy)]
struct State {
    active: bool,
    stream: u64,
    since_epoch_ns: u64,
}

thread_local! {
    static STATE: Cell<State> = const { Cell::new(State { active: false, stream: 0, since_epoch_ns: 0 }) };
}

/// Makes this thread's randomness and clocks deterministic, derived from `seed`.
pub fn enter(seed: u64) {
    STATE.set(State { active: true, stream: rng::mix(seed), since_epoch_ns: EPOCH_MS * 1_000_000 });
}

/// Restores the operating system's randomness and clocks for this thread.
pub fn leave() {
    STATE.set(State { active: false, ..STATE.get() });
}

/// Sets this thread's clocks to `elapsed_ms` after the start of the simulation.
pub fn advance(elapsed_ms: u64) {
    STATE.set(State { since_epoch_ns: (EPOCH_MS + elapsed_ms) * 1_000_000, ..STATE.get() });
}

/// Returns the next seeded random number, or `None` outside the simulation thread.
pub fn random() -> Option<u64> {
    let mut state = STATE.get();
    if !state.active {
        return None;
    }
    let next = rng::next(&mut state.stream);
    STATE.set(state);
    Some(next)
}

/// Returns the simulated time in ns since 1970, or `None` outside the simulation thread.
pub fn now_ns() -> Option<u64> {
    let state = STATE.get();
    state.active.then_some(state.since_epoch_ns)
}
