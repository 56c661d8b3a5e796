//! Derives a new input from an earlier one by a few random changes of its parts and their bytes.

use super::{Fuzzer, Part};

/// The numbers of bits next to whose powers of two formats and integer types have their limits.
const LIMIT_BITS: [u32; 17] = [0, 1, 4, 6, 7, 8, 12, 14, 15, 16, 24, 28, 31, 32, 48, 63, 64];

pub(super) struct Mutator<'a> {
    state: u64,
    fuzzer: &'a Fuzzer<'a>,
}

impl<'a> Mutator<'a> {
    pub fn new(seed: u64, fuzzer: &'a Fuzzer<'a>) -> Self {
        Self { state: seed, fuzzer }
    }

    /// Returns the next number of the generator SplitMix64.
    fn random(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.state ^ self.state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    pub fn below(&mut self, end: usize) -> usize {
        (self.random() % end as u64) as usize
    }

    pub fn pick<'b, T>(&mut self, items: &'b [T]) -> &'b T {
        &items[self.below(items.len())]
    }

    pub fn child_of(&mut self, parent: &[Part]) -> Vec<Part> {
        loop {
            let mut child = parent.to_vec();
            for _ in 0..*self.pick(&[1, 1, 1, 2, 2, 4]) {
                let at = self.below(child.len());
                match self.below(4) {
                    0 => self.change_parts(&mut child, at),
                    _ => self.change_bytes(&mut child[at].1),
                }
            }
            if child.iter().map(|(_, bytes)| 1 + bytes.len()).sum::<usize>() <= self.fuzzer.bytes_max {
                return child;
            }
        }
    }

    fn change_parts(&mut self, parts: &mut Vec<Part>, at: usize) {
        let fuzzer = self.fuzzer;
        let sample = self.pick(&fuzzer.samples);
        let (from, other) = (self.below(sample.len()), self.below(parts.len()));
        match self.below(7) {
            0 if parts.len() > 1 => drop(parts.remove(at)),
            1 => parts.swap(at, other),
            2 => parts[at] = sample[from].clone(),
            3 => drop(parts.splice(at.., sample[from..].iter().cloned())),
            4 => {
                let end = parts.len().min(at + 1 + self.below(3));
                let (run, times) = (parts[at..end].to_vec(), *self.pick(&[1, 2, 40, 140]));
                parts.splice(at..at, std::iter::repeat_n(run, times).flatten());
            }
            _ => parts.insert(at + self.below(2), sample[from].clone()),
        }
    }

    fn change_bytes(&mut self, bytes: &mut Vec<u8>) {
        let at = self.below(bytes.len() + 1);
        let end = bytes.len().min(at + 1 + self.below(8));
        let fuzzer = self.fuzzer;
        let word = *self.pick(fuzzer.dictionary);
        match self.below(13) {
            0 if at < end => bytes[at] ^= 1 << self.below(8),
            1 if at < end => bytes[at] = self.random() as u8,
            2 if at < end => bytes[at] = bytes[at].wrapping_add_signed(*self.pick(&[-2, -1, 1, 2])),
            3 => drop(bytes.drain(at..end)),
            4 => bytes.truncate(at),
            5 => bytes.insert(at, self.random() as u8),
            6 => {
                let repeated = bytes[at..end].repeat(*self.pick(&[1, 2, 70]));
                bytes.splice(at..at, repeated);
            }
            7 | 8 => {
                let mut number = (self.limit() as u64).to_le_bytes()[..*self.pick(&[1, 2, 4, 8])].to_vec();
                if self.below(3) == 0 {
                    number.reverse();
                }
                bytes[at..].iter_mut().zip(number).for_each(|(byte, new)| *byte = new);
            }
            9 | 10 => {
                let Some(start) = (at..bytes.len()).chain(0..at).find(|&at| bytes[at].is_ascii_digit())
                else {
                    return bytes.push(b'1');
                };
                let digits = bytes[start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
                bytes.splice(start..start + digits, self.limit().to_string().into_bytes());
            }
            11 => *bytes = word.to_vec(),
            _ => drop(bytes.splice(at..(at + self.below(2)).min(end), word.iter().copied())),
        }
    }

    /// Returns a number next to one at which formats and integer types have their limits.
    fn limit(&mut self) -> i128 {
        let number = (1i128 << *self.pick(&LIMIT_BITS)) + *self.pick(&[-2, -1, -1, 0, 1]);
        if self.below(8) == 0 { -number } else { number }
    }
}
