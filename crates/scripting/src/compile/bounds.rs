//! Bounds the memory and the depth of Luau's compiler, whose C API has a setting for neither (ADR 80).
//!
//! The compiler allocates with C++'s `operator new`, which a program may replace. The replacement here serves all C++ code
//! of the process, and outside of [`with_memory`] it only calls `malloc`, as the standard one does.
//!
//! Invariant: only the compiler runs under a limit. It frees what it holds when it is unwound, catches only its own
//! errors, and does not allocate in a function that must not throw.
#![allow(unsafe_code)]

use std::alloc::{Layout, handle_alloc_error};
use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

/// The stack, in bytes, that a thread needs to compile any script.
pub const STACK_BYTES: usize = 8 << 20;
/// The greatest depth of a syntax tree, in which each `elseif` and each operator of a chain is a level. A level may take
/// 3 KiB of [`STACK_BYTES`].
pub(super) const DEPTH_MAX: usize = 2200;

unsafe extern "C" {
    fn malloc(bytes: usize) -> *mut c_void;

    /// The first field of Luau's `FInt::LuauRecursionLimit`, which is its value.
    #[link_name = "_ZN4FInt18LuauRecursionLimitE"]
    static mut RECURSION_LIMIT: c_int;
}

/// The greatest sum of one compilation's allocations, in bytes.
const BYTES_MAX: usize = 2 << 30;
/// The most bytes that the compiler allocates before it asks again how much is free. Other threads allocate too.
const STEP_BYTES: usize = 4 << 20;

/// The memory that the compiler may use.
#[derive(Clone, Copy, Debug)]
pub struct CompilerMemory {
    /// The bytes that it may always allocate.
    pub assured_bytes: usize,
    /// Returns the bytes that the process can spare now, which it may allocate beyond those.
    pub free_bytes: fn() -> usize,
}

/// The account of a running compiler.
#[derive(Clone, Copy)]
struct Allowance {
    /// The sum of its allocations, in bytes.
    spent: usize,
    /// The sum up to which it need not ask.
    granted: usize,
    free_bytes: fn() -> usize,
}

impl Allowance {
    /// Returns the account after an allocation, or `None` if that is refused.
    fn after(mut self, bytes: usize) -> Option<Self> {
        self.spent = self.spent.checked_add(bytes).filter(|spent| *spent <= BYTES_MAX)?;
        if self.spent > self.granted {
            self.granted = self.spent + (self.free_bytes)().checked_sub(bytes)?.min(STEP_BYTES);
        }
        Some(self)
    }
}

thread_local! {
    /// The account of this thread's compiler; `None` while it does not run.
    static ALLOWANCE: Cell<Option<Allowance>> = const { Cell::new(None) };
}

/// The payload with which a compiler at its limit is unwound.
struct Exhausted;

/// Sets the compiler's global options, such as its greatest depth. Must be called before a VM is created.
pub fn configure() {
    static SET: Once = Once::new();
    SET.call_once(|| {
        // SAFETY: only the parser reads the value, and every thread passes here before it parses.
        unsafe { RECURSION_LIMIT = DEPTH_MAX as c_int };
        // Without this flag, a table that a metamethod changes is taken for a constant.
        let _a_later_luau_needs_none = mlua::Lua::set_fflag("LuauCompileTableFoldFix", true);
    });
}

/// Runs the compiler, or returns `None` as soon as it would exceed `memory`.
pub(super) fn with_memory<T>(memory: CompilerMemory, compile: impl FnOnce() -> T) -> Option<T> {
    ALLOWANCE.set(Some(Allowance { spent: 0, granted: memory.assured_bytes, free_bytes: memory.free_bytes }));
    let result = panic::catch_unwind(AssertUnwindSafe(compile));
    ALLOWANCE.set(None);
    match result {
        Ok(compiled) => Some(compiled),
        Err(payload) if payload.is::<Exhausted>() => None,
        Err(payload) => panic::resume_unwind(payload),
    }
}

/// Replaces `operator new(size_t)`. The standard `operator delete` passes its results to `free`.
#[unsafe(export_name = "_Znwm")]
extern "C-unwind" fn operator_new(bytes: usize) -> *mut c_void {
    if let Some(allowance) = ALLOWANCE.get() {
        // At the limit this lifts it, so that destructors may allocate.
        ALLOWANCE.set(allowance.after(bytes));
        if ALLOWANCE.get().is_none() {
            panic::resume_unwind(Box::new(Exhausted));
        }
    }
    // SAFETY: `malloc` takes any size, and its failure is handled below.
    let memory = unsafe { malloc(bytes.max(1)) };
    if memory.is_null() {
        handle_alloc_error(Layout::array::<u8>(bytes).unwrap_or(Layout::new::<u8>()));
    }
    memory
}
