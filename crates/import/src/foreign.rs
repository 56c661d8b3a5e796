//! Recognises by their first bytes the files that people bring instead of an RDB or append-only file.

use crate::input::GZIP_MAGIC;

/// The offset and bytes by which each archive is recognised, its name, and the command that unpacks it.
const ARCHIVES: &[(usize, &[u8], &str, &str)] = &[
    (257, b"ustar", "tar", "tar -xf"),
    (0, b"PK\x03\x04", "zip", "unzip"),
    (0, b"7z\xbc\xaf\x27\x1c", "7z", "7z x"),
    (0, b"Rar!\x1a\x07", "RAR", "unrar x"),
];

/// The first bytes of each compression, its name, and the program that unpacks it.
const COMPRESSIONS: &[(&[u8], &str, &str)] = &[
    (b"\x28\xb5\x2f\xfd", "zstd", "zstd"),
    (b"\x50\x2a\x4d\x18", "zstd", "zstd"),
    (b"\xfd7zXZ\0", "xz", "xz"),
    (b"\x5d\0\0", "LZMA", "xz"),
    (b"BZh", "bzip2", "bzip2"),
    (b"\x04\x22\x4d\x18", "LZ4", "lz4"),
    (b"\x89LZO", "lzop", "lzop"),
    (b"LZIP", "lzip", "lzip"),
    (b"\x1f\x9d", "compress", "gzip"),
    // One layer of gzip is already unpacked.
    (GZIP_MAGIC, "gzip twice", "gzip"),
];

/// The possible first bytes of other mistakes, and the sentence for each.
const MISTAKES: &[(&[&[u8]], &str)] = &[
    (
        &[b"sending REPLCONF", b"SYNC sent to", b"Warning: Using a password"],
        "it begins with messages of redis-cli; take the dump again without `2>&1` and without a terminal (`-t`)",
    ),
    (
        &[b"\xff\xfe"],
        "it was recoded as UTF-16 text, as by PowerShell's `>`; save it with `redis-cli --rdb FILE`",
    ),
    (&[b"file "], "it is the manifest of an appendonlydir; name that directory"),
    (&[b"age-encryption.org/", b"Salted__", b"-----BEGIN "], "it is encrypted; decrypt it first"),
];

/// Returns the cause and the next step for a file that begins with `start` and that Redis did not write.
pub(crate) fn explain(start: &[u8]) -> String {
    let has = |offset: usize, magic: &[u8]| start.get(offset..).is_some_and(|rest| rest.starts_with(magic));
    if let Some((.., name, command)) = ARCHIVES.iter().find(|(offset, magic, ..)| has(*offset, magic)) {
        return format!(
            "it is a {name} archive; unpack it with `{command} FILE`, and name the file or directory in it"
        );
    }
    if let Some((_, name, program)) = COMPRESSIONS.iter().find(|(magic, ..)| has(0, magic)) {
        return format!("it is compressed with {name}; unpack it: `{program} -dc FILE | miraft import -`");
    }
    let mistake = MISTAKES.iter().find(|(magics, _)| magics.iter().any(|magic| has(0, magic)));
    let unknown = "it is neither an RDB file nor an append-only file; if it is compressed, unpack it";
    mistake.map_or(unknown, |(_, sentence)| sentence).to_owned()
}
