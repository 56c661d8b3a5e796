//! Records the calls that a command makes to its store.

use bytes::Bytes;
use command_kit::shard::Shard;
use commands::{Args, Handler, resolve};
use datatypes::kv::{StoreError, Visit};
use datatypes::mem::MemKv;
use datatypes::{Accesses, Events, Journal, Kv, KvMut, ScanContext, Slot, WriteRules};
use resp::Reply;

/// The calls that one command has made.
#[derive(Default)]
pub struct Calls {
    /// The records that were written or marked as modified.
    pub signalled: Vec<Bytes>,
    /// The number of lookups and scans.
    pub reads: usize,
}

/// Executes a writing command, which must succeed.
pub fn record(shard: &mut Shard, line: &str) -> Calls {
    let argv: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let spec = resolve(&argv).unwrap_or_else(|error| panic!("{line}: {error}"));
    let Some(Handler::Write(write)) = spec.handler() else { panic!("{line} writes nothing") };
    let mut calls = Calls::default();
    let mut kv = RecordingKv { kv: &mut shard.kv, calls: &mut calls, has_counts: true };
    write(&mut kv, &Args::new(&argv[1..]), &shard.cx).unwrap_or_else(|error| panic!("{line}: {error}"));
    shard.check_invariants();
    calls
}

/// Executes a reading command without the key counts of slots, as over several groups.
pub fn record_without_counts(shard: &mut Shard, argv: &[&[u8]]) -> (Reply, Calls) {
    let Some(Handler::Read(read)) = resolve(argv).unwrap().handler() else {
        panic!("the command is no read")
    };
    let mut calls = Calls::default();
    let mut kv = RecordingKv { kv: &mut shard.kv, calls: &mut calls, has_counts: false };
    let reply = read(&mut kv, &Args::new(&argv[1..]), &shard.cx).unwrap();
    (reply, calls)
}

struct RecordingKv<'a> {
    kv: &'a mut MemKv,
    calls: &'a mut Calls,
    has_counts: bool,
}

impl Kv for RecordingKv<'_> {
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.calls.reads += 1;
        self.kv.get(key)
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.calls.reads += 1;
        self.kv.scan(from, to, visit)
    }

    fn scan_back(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.calls.reads += 1;
        self.kv.scan_back(from, to, visit)
    }

    fn key_count(&self, db: u8) -> u64 {
        self.kv.key_count(db)
    }

    fn key_counts_in(&self, db: u8, slots: std::ops::Range<u16>) -> Option<Vec<u32>> {
        self.kv.key_counts_in(db, slots).filter(|_| self.has_counts)
    }
}

impl KvMut for RecordingKv<'_> {
    fn put(&mut self, key: Bytes, value: Bytes) {
        self.calls.signalled.push(key.clone());
        self.kv.put(key, value);
    }

    fn delete(&mut self, key: Bytes) {
        self.calls.signalled.push(key.clone());
        self.kv.delete(key);
    }

    fn delete_range(&mut self, from: Bytes, to: Bytes) {
        self.kv.delete_range(from, to);
    }

    fn add_key_count(&mut self, slot: Slot, db: u8, delta: i64) {
        self.kv.add_key_count(slot, db, delta);
    }

    fn clear_key_count(&mut self, slots: (u16, u16), db: u8, removed: u64) {
        self.kv.clear_key_count(slots, db, removed);
    }
}

impl Accesses for RecordingKv<'_> {}

impl Journal for RecordingKv<'_> {
    fn write_rules(&self) -> WriteRules {
        WriteRules::default()
    }
}

impl Events for RecordingKv<'_> {
    fn signal_modified(&mut self, head: &[u8]) {
        self.calls.signalled.push(Bytes::copy_from_slice(head));
    }
}

impl ScanContext for RecordingKv<'_> {}
