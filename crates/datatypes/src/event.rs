//! Keyspace notification events, with the names and classes that Redis uses.

use topology::Classes;

/// A keyspace notification event: its name and its class in `notify-keyspace-events`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Event {
    pub class: Classes,
    pub name: &'static str,
}

impl Event {
    pub const fn generic(name: &'static str) -> Self {
        Self { class: Classes::GENERIC, name }
    }

    pub const fn string(name: &'static str) -> Self {
        Self { class: Classes::STRING, name }
    }

    pub const fn list(name: &'static str) -> Self {
        Self { class: Classes::LIST, name }
    }

    pub const fn set(name: &'static str) -> Self {
        Self { class: Classes::SET, name }
    }

    pub const fn hash(name: &'static str) -> Self {
        Self { class: Classes::HASH, name }
    }

    pub const fn sorted_set(name: &'static str) -> Self {
        Self { class: Classes::SORTED_SET, name }
    }

    pub const fn stream(name: &'static str) -> Self {
        Self { class: Classes::STREAM, name }
    }

    pub const fn array(name: &'static str) -> Self {
        Self { class: Classes::ARRAY, name }
    }

    /// Creates an event of the module class, for a type that Redis implements as a module, such as JSON.
    pub const fn module(name: &'static str) -> Self {
        Self { class: Classes::MODULE, name }
    }
}

pub const DEL: Event = Event::generic("del");
pub const EXPIRE: Event = Event::generic("expire");
pub const PERSIST: Event = Event::generic("persist");
/// The event for a key that was deleted because it expired.
pub const EXPIRED: Event = Event { class: Classes::EXPIRED, name: "expired" };
/// The event for a key that was deleted to stay within `maxmemory`.
pub const EVICTED: Event = Event { class: Classes::EVICTED, name: "evicted" };
/// The event for hash fields that were deleted because they expired.
pub const HASH_EXPIRED: Event = Event::hash("hexpired");
/// The event for a key that was created.
pub const NEW: Event = Event { class: Classes::NEW, name: "new" };
/// The event for a read of a key that does not exist.
pub const KEYMISS: Event = Event { class: Classes::MISS, name: "keymiss" };
/// The event for a key whose whole value was replaced.
pub const OVERWRITTEN: Event = Event { class: Classes::OVERWRITTEN, name: "overwritten" };
/// The event for a key whose value was replaced by one of another type.
pub const TYPE_CHANGED: Event = Event { class: Classes::TYPE_CHANGED, name: "type_changed" };
