//! An allocator that notices when a parser sizes an allocation by a length that its input declares. A test program
//! installs it with `#[global_allocator]`.
#![allow(unsafe_code)]

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
    sync::{Arc, Mutex},
};

use super::{Case, shout};

/// The largest allocation that an input of a few kilobytes may cause, in bytes.
pub const BYTES_MAX: usize = 32 << 20;

thread_local! {
    static LARGEST: Cell<usize> = const { Cell::new(0) };
    static RUNNING: Cell<Option<Arc<Mutex<Case>>>> = const { Cell::new(None) };
}

/// Runs `work` for `case`, and returns its result and the size of its largest allocation on this thread.
pub(super) fn watch<T>(case: &Arc<Mutex<Case>>, work: impl FnOnce() -> T) -> (T, usize) {
    RUNNING.set(Some(case.clone()));
    LARGEST.set(0);
    let result = work();
    RUNNING.set(None);
    (result, LARGEST.get())
}

/// Records an allocation of `bytes`. Prints the running case if the allocation failed, because the process ends then.
fn record(bytes: usize, memory: *mut u8) -> *mut u8 {
    LARGEST.set(LARGEST.get().max(bytes));
    if memory.is_null()
        && let Some(case) = RUNNING.take()
        && let Ok(case) = case.lock()
    {
        shout(&format!("a case asked for {bytes} bytes at once: {case}"));
    }
    memory
}

pub struct Watched;

// SAFETY: each method passes its arguments to the system's allocator and returns that result.
unsafe impl GlobalAlloc for Watched {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the same contract.
        record(layout.size(), unsafe { System.alloc(layout) })
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the same contract.
        record(layout.size(), unsafe { System.alloc_zeroed(layout) })
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller upholds the same contract.
        record(bytes, unsafe { System.realloc(memory, layout, bytes) })
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the same contract.
        unsafe { System.dealloc(memory, layout) }
    }
}
