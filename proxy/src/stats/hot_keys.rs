//! HOTKEYS: adds up the time and the traffic of the commands on each key, in bounded memory. As in the slow log, a
//! command's time runs from reading it to having its reply.

use std::{
    cmp::Reverse,
    collections::HashMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use bytes::Bytes;
use commands::Spec;
use parking_lot::{Mutex, MutexGuard};
use topology::{Slot, SlotSet, slot_of};

/// The number of keys at which the table is pruned, and the number that then stays for each metric.
const KEYS_MAX: usize = 4096;
const KEYS_KEPT: usize = 1024;
/// The number of bytes kept of a key's name.
const NAME_BYTES_MAX: usize = 1024;

/// A quantity that is tracked, and its index in a [`Usage`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metric {
    Time,
    Traffic,
}

/// Microseconds and bytes.
pub type Usage = [u64; 2];

/// The options of HOTKEYS START.
#[derive(Debug)]
pub struct Options {
    pub metrics: Vec<Metric>,
    pub count: usize,
    pub duration_ms: u64,
    /// One in this many commands counts for its keys.
    pub sample_ratio: u64,
    pub slots: Option<SlotSet>,
}

/// The time from one HOTKEYS START to its end, with the results.
#[derive(Debug)]
pub struct Session {
    pub options: Options,
    /// The Unix times of the start and of the end, which may lie ahead.
    pub started_ms: u64,
    pub ends_ms: u64,
    /// The user and system CPU seconds of the process at the start.
    pub cpu_before: [f64; 2],
    /// The usage of all commands with keys, of those in the selected slots, and of the sampled ones among these.
    pub totals: [Usage; 3],
    keys: HashMap<Bytes, Usage>,
}

/// The keys and the size of a command whose reply has not arrived yet.
#[derive(Debug)]
pub struct Sample {
    keys: Vec<Bytes>,
    slot: Slot,
    request_bytes: usize,
}

#[derive(Debug, Default)]
pub struct HotKeys {
    /// False if no session is running. It spares commands the lock.
    may_be_active: AtomicBool,
    session: Mutex<Option<Session>>,
}

impl HotKeys {
    /// Starts a session. Returns false if one is running.
    pub fn start(&self, options: Options, now_ms: u64, cpu_before: [f64; 2]) -> bool {
        let mut session = self.session.lock();
        let is_free = session.as_ref().is_none_or(|session| !session.is_active(now_ms));
        if is_free {
            let ends_ms = now_ms.saturating_add(options.duration_ms);
            *session = Some(Session {
                options,
                started_ms: now_ms,
                ends_ms,
                cpu_before,
                totals: Default::default(),
                keys: HashMap::new(),
            });
            self.may_be_active.store(true, Relaxed);
        }
        is_free
    }

    pub fn session(&self) -> MutexGuard<'_, Option<Session>> {
        self.session.lock()
    }

    #[inline]
    pub fn may_be_active(&self) -> bool {
        self.may_be_active.load(Relaxed)
    }

    /// Returns what [`Self::record`] needs of a command, or `None` if it is not tracked.
    #[inline]
    pub fn sample(&self, spec: &Spec, args: &[&[u8]]) -> Option<Box<Sample>> {
        if !self.may_be_active() {
            return None;
        }
        let slot = slot_of(args[spec.key_positions(args).next()?]);
        let name = |at: usize| Bytes::copy_from_slice(&args[at][..args[at].len().min(NAME_BYTES_MAX)]);
        let keys = spec.key_positions(args).take(KEYS_KEPT).map(name).collect();
        Some(Box::new(Sample { keys, slot, request_bytes: request_bytes(spec, args) }))
    }

    /// Adds a finished command. `random` decides whether it is sampled.
    pub fn record(&self, sample: &Sample, duration_us: u64, reply_bytes: usize, now_ms: u64, random: u64) {
        let mut session = self.session.lock();
        let Some(session) = session.as_mut().filter(|session| session.is_active(now_ms)) else {
            return self.may_be_active.store(false, Relaxed);
        };
        let usage = [duration_us, (sample.request_bytes + reply_bytes) as u64];
        let add =
            |sum: &mut Usage, parts: u64| *sum = [0, 1].map(|at| sum[at].saturating_add(usage[at] / parts));
        let is_selected = session.options.slots.as_ref().is_none_or(|slots| slots.contains(sample.slot));
        let is_sampled = is_selected && random.is_multiple_of(session.options.sample_ratio);
        for (total, counts) in session.totals.iter_mut().zip([true, is_selected, is_sampled]) {
            if counts {
                add(total, 1);
            }
        }
        for key in sample.keys.iter().filter(|_| is_sampled) {
            add(session.keys.entry(key.clone()).or_default(), sample.keys.len() as u64);
        }
        if session.keys.len() >= KEYS_MAX {
            session.keys = [Metric::Time, Metric::Traffic]
                .into_iter()
                .flat_map(|metric| session.top(metric, KEYS_KEPT))
                .collect();
        }
    }
}

impl Session {
    pub fn is_active(&self, now_ms: u64) -> bool {
        now_ms < self.ends_ms
    }

    /// Returns the `count` keys with the most of `metric`, the hottest first.
    pub fn top(&self, metric: Metric, count: usize) -> Vec<(Bytes, Usage)> {
        let mut keys: Vec<_> = self.keys.iter().collect();
        keys.sort_unstable_by_key(|(key, usage)| (Reverse(usage[metric as usize]), *key));
        keys.into_iter().take(count).map(|(key, usage)| (key.clone(), *usage)).collect()
    }
}

/// Returns the size in bytes of a command as a RESP request; `args` exclude the command's name. The commands of a
/// transaction are recorded after their requests are gone, so the size is computed.
fn request_bytes(spec: &Spec, args: &[&[u8]]) -> usize {
    let line = |number: usize| number.checked_ilog10().unwrap_or(0) as usize + 4;
    let words = args.iter().map(|arg| arg.len()).chain([spec
        .full_name
        .bytes()
        .take_while(|&byte| byte != b'|')
        .count()]);
    line(args.len() + 1) + words.map(|len| line(len) + len + 2).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hot_keys_stand_out_of_many_cold_ones_in_bounded_memory() {
        let (hot, get) = (HotKeys::default(), commands::Id::Get.spec());
        let options =
            Options { metrics: vec![Metric::Time], count: 2, duration_ms: 10, sample_ratio: 1, slots: None };
        assert!(hot.start(options, 0, [0.0; 2]));
        for number in 0..100_000 {
            let key = match number % 100 {
                0 | 1 => "first".to_owned(),
                2 => "second".to_owned(),
                _ => number.to_string(),
            };
            hot.record(&hot.sample(get, &[key.as_bytes()]).unwrap(), 5, 0, 9, 0);
        }
        hot.record(&hot.sample(get, &[b"late"]).unwrap(), 1 << 40, 0, 10, 0);
        let session = hot.session().take().unwrap();
        let top: Vec<_> =
            session.top(Metric::Time, 2).into_iter().map(|(key, usage)| (key, usage[0])).collect();
        assert_eq!(top, [("first".into(), 10_000), ("second".into(), 5000)]);
        assert!(session.keys.len() < KEYS_MAX && !hot.may_be_active());
    }

    #[test]
    fn a_request_is_counted_as_it_was_sent() {
        let sent = b"*2\r\n$6\r\nclient\r\n$4\r\nlist\r\n";
        assert_eq!(request_bytes(commands::Id::ClientList.spec(), &[b"list"]), sent.len());
    }
}
