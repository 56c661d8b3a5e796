//! Selects uniformly random elements of a collection.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use super::elements::{Element, Elements, element};
use crate::kv::{Kv, StoreError};
use crate::layout::Large;
use crate::random::Random;

/// The collection size up to which a random element is found by scanning to a random index.
const COUNTED_MAX: u64 = 128;
/// The average number of elements in a sampling window. Windows with more than three times as many are
/// rejected.
const WINDOW_AVERAGE: u64 = 8;
const WINDOW_MAX: u64 = 3 * WINDOW_AVERAGE;
/// The number of windows to try before falling back to a scan. A client could choose names that all share a
/// position.
const WINDOWS_MAX: usize = 64;

impl Elements {
    /// Returns a uniformly random element, or `None` if the collection is empty.
    pub fn pick(&self, kv: &mut dyn Kv, random: &mut Random) -> Result<Option<Element>, StoreError> {
        let len = self.len()?;
        if let Self::Large(large) = self
            && len > COUNTED_MAX
        {
            for _ in 0..WINDOWS_MAX {
                if let Some(element) = pick_in_window(large, kv, random)? {
                    return Ok(Some(element));
                }
            }
        }
        self.nth(kv, random.below(len))
    }

    /// Returns `count` random elements, possibly with repeats, or none if the collection is empty.
    pub fn pick_many(
        &self,
        kv: &mut dyn Kv,
        count: usize,
        random: &mut Random,
    ) -> Result<Vec<Element>, StoreError> {
        let len = self.len()?;
        if cheaper_to_read_all(len, count) {
            let all = self.all(kv)?;
            let bound = if all.is_empty() { 0 } else { count };
            crate::memory::check_for::<Element>(bound)?;
            return Ok((0..bound).map(|_| all[random.below(all.len() as u64) as usize].clone()).collect());
        }
        let mut picked = Vec::new();
        while picked.len() < count {
            let Some(element) = self.pick(kv, random)? else { break };
            picked.push(element);
        }
        Ok(picked)
    }

    /// Returns `count` distinct random elements in random order, or all elements if there are at most
    /// `count`.
    pub fn sample(
        &self,
        kv: &mut dyn Kv,
        count: usize,
        random: &mut Random,
    ) -> Result<Vec<Element>, StoreError> {
        let len = self.len()?;
        if count as u64 >= len {
            return self.all(kv);
        }
        if cheaper_to_read_all(len, count) {
            let mut all = self.all(kv)?;
            let count = count.min(all.len());
            for at in 0..count {
                let other = at + random.below((all.len() - at) as u64) as usize;
                all.swap(at, other);
            }
            all.truncate(count);
            return Ok(all);
        }
        let (mut seen, mut sample) = (BTreeSet::new(), Vec::new());
        while sample.len() < count {
            let Some(element) = self.pick(kv, random)? else { break };
            if seen.insert(element.name.clone()) {
                sample.push(element);
            }
        }
        Ok(sample)
    }

    fn nth(&self, kv: &mut dyn Kv, n: u64) -> Result<Option<Element>, StoreError> {
        let (mut left, mut found) = (n, None);
        self.each(kv, &mut |name, value| {
            if left == 0 {
                found = Some(element(name, value));
                return ControlFlow::Break(());
            }
            left -= 1;
            ControlFlow::Continue(())
        })?;
        Ok(found)
    }
}

fn cheaper_to_read_all(len: u64, count: usize) -> bool {
    len <= COUNTED_MAX || (count as u64).saturating_mul(WINDOW_MAX) >= len
}

/// Picks a random element from a random window of positions, or returns `None` if the window is rejected. The
/// chance of acceptance is proportional to the number of elements in the window, which makes all elements
/// equally likely (acceptance/rejection sampling; Olken, "Random sampling from databases", 1993).
fn pick_in_window(
    large: &Large,
    kv: &mut dyn Kv,
    random: &mut Random,
) -> Result<Option<Element>, StoreError> {
    let width = ((1 << 32) * WINDOW_AVERAGE / large.live_len().max(1)).max(1);
    let start = random.next_u64() as u32;
    let mut window = Vec::new();
    let end = u64::from(start) + width;
    let mut collect = |from: u32, end: u64| {
        large.scan(kv, from, &mut |position, name, value| {
            if u64::from(position) >= end || window.len() as u64 > WINDOW_MAX {
                return ControlFlow::Break(());
            }
            window.push(element(name, value));
            ControlFlow::Continue(())
        })
    };
    collect(start, end)?;
    if let Some(wrapped) = end.checked_sub(1 << 32) {
        collect(0, wrapped)?;
    }
    let ticket = random.below(WINDOW_MAX) as usize;
    if window.len() as u64 > WINDOW_MAX {
        return Ok(None);
    }
    Ok((ticket < window.len()).then(|| window.swap_remove(ticket)))
}
