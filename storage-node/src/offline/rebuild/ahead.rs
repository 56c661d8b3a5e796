//! Fetches objects ahead of their use, in parallel, because a store far away takes longer to answer than to send.

use std::{collections::VecDeque, panic::resume_unwind, thread};

/// The most objects that are fetched at once.
const OBJECTS_MAX: usize = 16;
/// The most bytes that are fetched ahead, unless a single object is larger.
const BYTES_MAX: u64 = 64 << 20;

/// Calls `fetch` for several `items` at once, and `consume` with each item and its result, in order. `bytes_of`
/// returns the memory that the result for an item takes. Ends at the first error of `consume`.
pub fn fetch_ahead<I: Sync, T: Send, E>(
    items: &[I],
    bytes_of: impl Fn(&I) -> u64,
    fetch: impl Fn(&I) -> T + Sync,
    mut consume: impl FnMut(&I, T) -> Result<(), E>,
) -> Result<(), E> {
    thread::scope(|scope| {
        let mut waiting = items.iter().peekable();
        let mut running = VecDeque::new();
        let mut bytes = 0;
        loop {
            while let Some(item) = waiting.next_if(|item| {
                running.is_empty()
                    || running.len() < OBJECTS_MAX && bytes + bytes_of(item).min(BYTES_MAX) <= BYTES_MAX
            }) {
                let fetch = &fetch;
                bytes += bytes_of(item).min(BYTES_MAX);
                running.push_back((item, scope.spawn(move || fetch(item))));
            }
            let Some((item, fetching)) = running.pop_front() else { return Ok(()) };
            bytes -= bytes_of(item).min(BYTES_MAX);
            consume(item, fetching.join().unwrap_or_else(|panic| resume_unwind(panic)))?;
        }
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

    use super::*;

    #[test]
    fn results_come_in_order_and_the_lead_is_bounded() {
        let items: Vec<u64> = (0..100).collect();
        for (bytes, lead_max) in [(1, OBJECTS_MAX as u64), (BYTES_MAX / 2, 2), (u64::MAX, 1)] {
            let (started, mut consumed) = (AtomicU64::new(0), 0);
            let fetch = |&item: &u64| {
                started.fetch_add(1, SeqCst);
                item
            };
            let consume = |&item: &u64, fetched| {
                assert_eq!((item, fetched), (consumed, consumed));
                assert!(started.load(SeqCst) - consumed <= lead_max);
                consumed += 1;
                if consumed == 50 { Err(item) } else { Ok(()) }
            };
            assert_eq!(fetch_ahead(&items, |_| bytes, fetch, consume), Err(49));
        }
    }
}
