//! The per-run state that the native functions of one Lua VM share.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use mlua::Function;
use resp::Protocol;

use crate::api::JsonSettings;
use crate::flags::ScriptFlags;
use crate::interrupt::Interrupter;
use crate::random::Random48;

/// The state that all native functions of one Lua VM share. It is reset for each run.
pub struct RunState {
    pub interrupter: Interrupter,
    /// The RESP version that the script chose with `redis.setresp`.
    pub protocol: Cell<Protocol>,
    pub random: Cell<Random48>,
    /// The settings of the global `cjson` instance.
    pub json: Rc<JsonSettings>,
    /// The functions registered so far by the library being loaded; `None` when no library is loading.
    pub registering: RefCell<Option<Vec<Registered>>>,
}

/// A function that a library has registered with `redis.register_function`.
pub struct Registered {
    pub name: Vec<u8>,
    pub description: Option<Vec<u8>>,
    pub flags: ScriptFlags,
    pub function: Function,
}

impl Registered {
    /// Returns the approximate memory size of this registration in bytes.
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.name.len() + self.description.as_ref().map_or(0, Vec::len)
    }
}

impl RunState {
    pub fn new() -> Self {
        Self {
            interrupter: Interrupter::default(),
            protocol: Cell::new(Protocol::Resp2),
            random: Cell::new(Random48::seeded(0)),
            json: Rc::default(),
            registering: RefCell::new(None),
        }
    }

    /// Resets all state for a new run, and seeds `math.random`.
    pub fn reset(&self, seed: u64) {
        self.protocol.set(Protocol::Resp2);
        self.random.set(Random48::seeded(seed as i32));
        self.json.reset();
        self.registering.replace(None);
    }
}
