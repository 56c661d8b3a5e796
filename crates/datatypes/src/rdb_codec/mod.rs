//! Encodes and decodes values in Redis's RDB format: the payloads that DUMP returns and RESTORE accepts.
//!
//! ```text
//! payload := type:u8  value  footer
//! footer  := version:u16le  crc:u64le          the CRC covers all preceding bytes
//! length  := 00nnnnnn | 01nnnnnn n:u8 | 80 n:u32be | 81 n:u64be
//! string  := length bytes | C0 i8 | C1 i16le | C2 i32le | C3 length(compressed) length bytes
//! ```
//!
//! [`payload`] handles the footer. The encodings of each type have one module, and [`read`], [`write`],
//! [`listpack`], [`ziplist`], [`zipmap`] and [`lzf`] are building blocks that all types share. This module does
//! not choose between the types; [`crate::rdb`] does, and exports what other crates need.
//!
//! Memory is bounded: the decoder never allocates from a length that the payload merely declares, and LZF
//! output stops at the declared length, at most [`read::STRING_BYTES_MAX`]. A few compressed megabytes can
//! expand to hundreds of millions of elements, so their memory is counted and limited to
//! [`read::VALUE_BYTES_MAX`]. No input makes the decoder panic.
//!
//! The decoder is stricter than Redis: it rejects bytes between the value and the footer. The encoder
//! deliberately never compresses, because every reader accepts uncompressed strings.

pub(crate) mod array;
pub(crate) mod bloom;
pub(crate) mod hash;
pub(crate) mod json;
pub(crate) mod library;
pub(crate) mod list;
pub(crate) mod listpack;
mod lzf;
pub(crate) mod module;
pub(crate) mod opcode;
pub(crate) mod payload;
pub(crate) mod read;
pub(crate) mod set;
pub(crate) mod sorted;
pub(crate) mod stream;
pub(crate) mod template;
pub(crate) mod vector_set;
mod version;
pub(crate) mod write;
mod ziplist;
mod zipmap;

pub use version::Version;

/// An error from decoding an RDB payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RdbError {
    #[error("the RDB version is unknown, or the checksum is wrong")]
    Footer,
    #[error("the bytes are not an RDB value")]
    Format,
    #[error("the value takes too much memory")]
    TooLarge,
    /// The value has a Redis type that is not supported. Contains the name of the type.
    #[error("values of type {0} are not supported yet")]
    Unsupported(&'static str),
}
