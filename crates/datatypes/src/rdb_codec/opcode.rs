//! Lists the opcodes of an RDB file, which begin the items that are not keys. [`crate::rdb::file`] has the grammar.

pub(crate) const ENTERPRISE_IDLE_TIME: u8 = 107;
pub(crate) const ENTERPRISE_SLOT: u8 = 121;
pub(crate) const NO_EVICTION: u8 = 241;
pub(crate) const HASH_TEMPLATE: u8 = 242;
/// The opcode of a slot migration in progress (Valkey), or of metadata that a module attached to a key
/// (Redis).
pub(crate) const SLOT_IMPORT_OR_KEY_METADATA: u8 = 243;
pub(crate) const SLOT_SIZES: u8 = 244;
pub(crate) const MODULE_DATA: u8 = 247;
pub(crate) const IDLE_TIME: u8 = 248;
pub(crate) const FREQUENCY: u8 = 249;
pub(crate) const AUXILIARY: u8 = 250;
pub(crate) const DATABASE_SIZES: u8 = 251;
pub(crate) const EXPIRY_MS: u8 = 252;
pub(crate) const EXPIRY_S: u8 = 253;
pub(crate) const SELECT: u8 = 254;
pub(crate) const END: u8 = 255;

/// The name of the auxiliary field with the definitions of Miraft's search indexes. Other servers ignore it.
pub(crate) const INDEXES_FIELD: &[u8] = b"miraft-indexes";
