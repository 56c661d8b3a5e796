//! MONITOR: keeps the list of monitoring clients and formats the lines that they receive.

use std::{
    fmt::Display,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;

use super::{ClientInfo, Frame};
use crate::stats::redact;

/// The number of undelivered bytes above which a monitoring client is disconnected.
const LINES_BYTES_MAX: usize = 64 << 20;

/// The clients of this process that run MONITOR.
#[derive(Default)]
pub struct Monitors {
    count: AtomicU64,
    monitors: Mutex<Vec<Arc<Monitor>>>,
}

/// One monitoring client, with the lines that its connection task has not fetched yet.
pub struct Monitor {
    client: Arc<ClientInfo>,
    lines: Mutex<Lines>,
}

#[derive(Default)]
struct Lines {
    frames: Vec<Frame>,
    bytes: usize,
}

impl Monitor {
    pub fn take(&self) -> Vec<Frame> {
        std::mem::take(&mut *self.lines.lock()).frames
    }

    pub(super) fn push(&self, line: &Frame) {
        let mut lines = self.lines.lock();
        lines.frames.push(line.clone());
        lines.bytes += line.bytes();
        if lines.bytes > LINES_BYTES_MAX {
            self.client.kill();
        }
        drop(lines);
        self.client.wake();
    }
}

impl Monitors {
    pub fn any(&self) -> bool {
        self.count.load(Relaxed) > 0
    }

    pub fn join(&self, client: Arc<ClientInfo>) -> Arc<Monitor> {
        let monitor = Arc::new(Monitor { client, lines: Mutex::default() });
        let mut monitors = self.monitors.lock();
        monitors.push(monitor.clone());
        self.count.store(monitors.len() as u64, Relaxed);
        monitor
    }

    pub fn leave(&self, monitor: &Arc<Monitor>) {
        let mut monitors = self.monitors.lock();
        monitors.retain(|known| !Arc::ptr_eq(known, monitor));
        self.count.store(monitors.len() as u64, Relaxed);
    }

    pub(super) fn publish(&self, line: &Frame) {
        self.monitors.lock().iter().for_each(|monitor| monitor.push(line));
    }
}

/// Formats a MONITOR line, with secrets redacted: `+<seconds>.<micros> [<db> <caller>] "name" "argument" …`.
/// `caller` is a client's address or `lua`.
pub fn line(time_ms: u64, db: u8, caller: &dyn Display, argv: &[&[u8]]) -> Vec<u8> {
    let seconds = time_ms / 1000;
    let micros = time_ms % 1000 * 1000;
    let mut out = format!("+{seconds}.{micros:06} [{db} {caller}]").into_bytes();
    for word in redact::shown(argv) {
        out.push(b' ');
        quote(word, &mut out);
    }
    out.extend_from_slice(b"\r\n");
    out
}

/// Appends `text` in double quotes, with the escapes that Redis's MONITOR prints.
fn quote(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for &byte in text {
        match byte {
            b'\\' | b'"' => out.extend_from_slice(&[b'\\', byte]),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            0x07 => out.extend_from_slice(b"\\a"),
            0x08 => out.extend_from_slice(b"\\b"),
            b' '..=b'~' => out.push(byte),
            _ => out.extend_from_slice(format!("\\x{byte:02x}").as_bytes()),
        }
    }
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;
    fn shown(argv: &[&[u8]]) -> String {
        String::from_utf8(line(1_700_000_000_123, 3, &"127.0.0.1:6000", argv)).unwrap()
    }

    #[test]
    fn lines_look_like_those_of_redis() {
        let line = shown(&[b"SET", b"k\n\"", b"\xff"]);
        assert_eq!(line, "+1700000000.123000 [3 127.0.0.1:6000] \"SET\" \"k\\n\\\"\" \"\\xff\"\r\n");
    }

    #[test]
    fn secrets_are_not_shown() {
        assert!(!shown(&[b"AUTH", b"hush"]).contains("hush"));
    }
}
