//! Selects uniformly random elements of a collection. Only the chosen ones are copied, because the others may be long.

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

/// The parts of the chosen elements that the caller needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    /// The values are left empty.
    Names,
    NamesAndValues,
}

impl Wanted {
    fn copy(self, name: &[u8], value: &[u8]) -> Element {
        element(name, if self == Self::Names { b"" } else { value })
    }
}

impl Elements {
    /// Returns a uniformly random element, or `None` if the collection is empty.
    pub fn pick(
        &self,
        kv: &mut dyn Kv,
        wanted: Wanted,
        random: &mut Random,
    ) -> Result<Option<Element>, StoreError> {
        let len = self.len()?;
        if let Self::Large(large) = self
            && len > COUNTED_MAX
        {
            for _ in 0..WINDOWS_MAX {
                if let Some(element) = pick_in_window(large, kv, wanted, random)? {
                    return Ok(Some(element));
                }
            }
        }
        Ok(self.at_indexes(kv, &[random.below(len)], wanted)?.pop())
    }

    /// Returns `count` random elements, possibly with repeats, or none if the collection is empty.
    pub fn pick_many(
        &self,
        kv: &mut dyn Kv,
        count: usize,
        wanted: Wanted,
        random: &mut Random,
    ) -> Result<Vec<Element>, StoreError> {
        let len = self.len()?;
        if len > 0 && cheaper_to_read_all(len, count) {
            crate::memory::check_for::<(Element, u64)>(count)?;
            let mut indexes: Vec<_> = (0..count).map(|_| random.below(len)).collect();
            indexes.sort_unstable();
            return Ok(shuffled(self.at_indexes(kv, &indexes, wanted)?, random));
        }
        let mut picked = Vec::new();
        while picked.len() < count {
            let Some(element) = self.pick(kv, wanted, random)? else { break };
            picked.push(element);
        }
        Ok(picked)
    }

    /// Returns `count` distinct random elements in random order, or all elements in their order if there are at most
    /// `count`.
    pub fn sample(
        &self,
        kv: &mut dyn Kv,
        count: usize,
        wanted: Wanted,
        random: &mut Random,
    ) -> Result<Vec<Element>, StoreError> {
        let len = self.len()?;
        let mut sample = Vec::new();
        if cheaper_to_read_all(len, count) {
            // This is selection sampling (Knuth, The Art of Computer Programming, section 3.4.2, algorithm S).
            let mut unseen = len;
            self.each(kv, &mut |name, value| {
                if random.below(unseen) < (count - sample.len()) as u64 {
                    sample.push(wanted.copy(name, value));
                }
                unseen = unseen.saturating_sub(1);
                if sample.len() < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            return Ok(if (count as u64) < len { shuffled(sample, random) } else { sample });
        }
        let mut seen = BTreeSet::new();
        while sample.len() < count {
            let Some(element) = self.pick(kv, wanted, random)? else { break };
            if seen.insert(element.name.clone()) {
                sample.push(element);
            }
        }
        Ok(sample)
    }

    /// Returns the elements at these ascending indexes. The repeats of an element share its bytes.
    fn at_indexes(
        &self,
        kv: &mut dyn Kv,
        indexes: &[u64],
        wanted: Wanted,
    ) -> Result<Vec<Element>, StoreError> {
        let mut found = Vec::with_capacity(indexes.len());
        let mut at = 0;
        self.each(kv, &mut |name, value| {
            let times = indexes[found.len()..].iter().take_while(|&&index| index == at).count();
            if times > 0 {
                found.resize(found.len() + times, wanted.copy(name, value));
            }
            at += 1;
            if found.len() < indexes.len() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(found)
    }
}

fn cheaper_to_read_all(len: u64, count: usize) -> bool {
    len <= COUNTED_MAX || (count as u64).saturating_mul(WINDOW_MAX) >= len
}

fn shuffled(mut elements: Vec<Element>, random: &mut Random) -> Vec<Element> {
    for at in 1..elements.len() {
        elements.swap(at, random.below(at as u64 + 1) as usize);
    }
    elements
}

/// Picks a random element from a random window of positions, or returns `None` if the window is rejected. The
/// chance of acceptance is proportional to the number of elements in the window, which makes all elements
/// equally likely (acceptance/rejection sampling; Olken, "Random sampling from databases", 1993).
fn pick_in_window(
    large: &Large,
    kv: &mut dyn Kv,
    wanted: Wanted,
    random: &mut Random,
) -> Result<Option<Element>, StoreError> {
    let width = ((1 << 32) * WINDOW_AVERAGE / large.live_len().max(1)).max(1);
    let start = random.next_u64() as u32;
    let ticket = random.below(WINDOW_MAX);
    let mut picked = None;
    let mut seen = 0;
    let end = u64::from(start) + width;
    let mut visit = |from: u32, end: u64| {
        large.scan(kv, from, &mut |position, name, value| {
            if u64::from(position) >= end || seen > WINDOW_MAX {
                return ControlFlow::Break(());
            }
            if seen == ticket {
                picked = Some(wanted.copy(name, value));
            }
            seen += 1;
            ControlFlow::Continue(())
        })
    };
    visit(start, end)?;
    if let Some(wrapped) = end.checked_sub(1 << 32) {
        visit(0, wrapped)?;
    }
    Ok(picked.filter(|_| seen <= WINDOW_MAX))
}
