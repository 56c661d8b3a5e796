//! The encoding of commands and replies between proxy and storage node.
//!
//! A batch is the concatenation of its commands:
//!
//! ```text
//! command := id:u16le  flags:u8  db:u8  [ writer:u64le ]  argc:varint  argc × ( len:varint  bytes )
//! replies := n × ( len:varint  RESP bytes )
//! reads   := n × ( command:varint  len:varint  key )
//! ```
//!
//! The arguments exclude the command's name, which `id` stands for. Varints are those of [`varint`].
//! Decoding borrows from the batch and never allocates from a declared count.

use datatypes::varint;
use resp::Protocol;
use smallvec::SmallVec;
use topology::Slot;

use crate::{Spec, by_id};

/// Flag bit 0: the client speaks RESP3.
pub const FLAG_RESP3: u8 = 1;

/// Flag bit 1: a blocking command that has no data replies with an empty string, or with a zero byte and the
/// arguments with which to resend it. A script whose first key is in another group replies with
/// [`encode_redirect`].
pub const FLAG_TRY: u8 = 2;

/// Flag bit 2: the command has a [`Mode`] other than [`Mode::Normal`].
const FLAG_MODE: u8 = 4;

/// Flag bit 3: the command's key is a shard of a namespace.
pub const FLAG_SHARD: u8 = 8;
/// Flag bit 4: the last argument is the ACL user with whose permissions a script runs. Without this bit the
/// script is unrestricted.
pub const FLAG_USER: u8 = 16;

/// Flag bit 5: the client uses client-side caching and must be notified when a key that it reads changes. The
/// `reads` in the batch's reply list the tracked keys, each with the index of its command in the batch.
pub const FLAG_TRACKED: u8 = 32;
/// Flag bit 6: the command's header is followed by the 8-byte id of a client that must not get invalidations
/// for its own writes (NOLOOP).
pub const FLAG_WRITER: u8 = 64;
/// Flag bit 7: the command does not reset the idle time of its keys (CLIENT NO-TOUCH), unless the command is
/// TOUCH.
pub const FLAG_NO_TOUCH: u8 = 128;

/// The way a storage node runs a command.
///
/// The mode takes only one flag bit, because the command's table row tells the two special modes apart: only
/// a blocking command can have [`Mode::Block`], and only another command can have [`Mode::AnySlots`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The command replies at once and keeps to the slot of its keys, or to the slots announced for its proxy.
    Normal,
    /// The command is alone in its batch and blocks until it has data to return.
    Block,
    /// The command's client uses the plain listener and knows no slots. The command may access keys in any slot
    /// of its group, and a command on an entire database covers all slots.
    AnySlots,
}

impl Mode {
    /// Returns the mode in which to send the command `spec` for a client of the plain listener. A blocking
    /// command accesses only the keys in its arguments, so it needs no special mode.
    #[inline]
    pub fn for_plain_listener(spec: &Spec) -> Self {
        if spec.timeout.is_some() { Self::Normal } else { Self::AnySlots }
    }

    /// Returns the flag bits that encode this mode.
    #[inline]
    pub const fn flags(self) -> u8 {
        match self {
            Self::Normal => 0,
            Self::Block | Self::AnySlots => FLAG_MODE,
        }
    }
}

/// Returns the flag bits that encode the client's protocol version.
#[inline]
pub fn flags(protocol: Protocol) -> u8 {
    match protocol {
        Protocol::Resp2 => 0,
        Protocol::Resp3 => FLAG_RESP3,
    }
}

/// The arguments of one command, borrowed from the encoded batch.
pub type ArgVec<'a> = SmallVec<[&'a [u8]; 8]>;

/// One command decoded from a batch.
#[derive(Debug, PartialEq, Eq)]
pub struct WireCommand<'a> {
    pub id: u16,
    pub flags: u8,
    pub db: u8,
    /// The id of the client that gets no invalidations for this command's writes ([`FLAG_WRITER`]), or 0.
    pub writer: u64,
    pub args: ArgVec<'a>,
}

impl WireCommand<'_> {
    /// Decodes the command's mode from its flags and its table row.
    #[inline]
    pub fn mode(&self) -> Mode {
        if self.flags & FLAG_MODE == 0 {
            Mode::Normal
        } else if by_id(self.id).is_some_and(|spec| spec.timeout.is_some()) {
            Mode::Block
        } else {
            Mode::AnySlots
        }
    }
}

/// The error for a batch of commands that cannot be decoded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed command batch")]
pub struct Malformed;

/// Appends the header of a command; the caller must then append `argc` arguments with [`put_bytes`].
pub fn put_command_head(out: &mut Vec<u8>, id: u16, flags: u8, db: u8, argc: usize) {
    out.extend_from_slice(&id.to_le_bytes());
    out.push(flags);
    out.push(db);
    put_varint(out, argc);
}

/// Appends a command with its header and all its arguments to a batch.
#[inline]
pub fn put_command(out: &mut Vec<u8>, id: u16, flags: u8, db: u8, args: &[&[u8]]) {
    put_command_head(out, id, flags, db, args.len());
    for arg in args {
        put_bytes(out, arg);
    }
}

/// Appends a command like [`put_command`], together with the id `writer` of a client that must not get
/// invalidations for its own writes. The id 0 is omitted.
#[inline]
pub fn put_command_with_writer(writer: u64, out: &mut Vec<u8>, id: u16, flags: u8, db: u8, args: &[&[u8]]) {
    if writer == 0 {
        return put_command(out, id, flags, db, args);
    }
    out.extend_from_slice(&id.to_le_bytes());
    out.push(flags | FLAG_WRITER);
    out.push(db);
    out.extend_from_slice(&writer.to_le_bytes());
    put_varint(out, args.len());
    args.iter().for_each(|arg| put_bytes(out, arg));
}

/// Returns the id of the first command in an encoded batch.
#[inline]
pub fn first_id(batch: &[u8]) -> Option<u16> {
    batch.first_chunk().copied().map(u16::from_le_bytes)
}

/// Returns true if an encoded command comes from a client that uses client-side caching.
#[inline]
pub fn is_tracked(command: &[u8]) -> bool {
    command.get(2).is_some_and(|flags| flags & FLAG_TRACKED != 0)
}

/// Appends to the `reads` of a batch that the command with index `command` has read `key`.
pub fn put_read(out: &mut Vec<u8>, command: usize, key: &[u8]) {
    put_varint(out, command);
    put_bytes(out, key);
}

/// Iterates over the (command index, key) pairs that [`put_read`] encoded; stops at malformed input.
pub fn reads(mut rest: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    std::iter::from_fn(move || {
        let command = take_varint(&mut rest).ok()?;
        Some((command, take_bytes(&mut rest).ok()?))
    })
}

/// Appends a length-prefixed byte string (an argument, or a reply).
#[inline]
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len());
    out.extend_from_slice(bytes);
}

/// Encodes the reply with which a storage node redirects a script that has changed nothing to the group of
/// `slot`.
pub fn encode_redirect(slot: Slot) -> [u8; 3] {
    let [low, high] = slot.number().to_le_bytes();
    [0, low, high]
}

/// Decodes the slot of a redirect encoded by [`encode_redirect`]; returns `None` for an ordinary reply.
pub fn decode_redirect(reply: &[u8]) -> Option<Slot> {
    let &[0, low, high] = reply else { return None };
    Slot::new(u16::from_le_bytes([low, high]))
}

/// The third argument of a PUBLISH in a transaction if it stands for SPUBLISH. The channel of SPUBLISH would be
/// routed like a key, but may belong to any group.
///
/// The transaction's group replies to such a PUBLISH with the number of receivers if it delivers the message
/// itself. Otherwise the proxy must publish the message, and the reply is an array of the two numbers of its
/// turn, a null if it has no turn, or an error from a node that is too old.
pub const SHARD_CHANNEL: &[u8] = b"shard";

/// Appends an unsigned LEB128 number.
#[inline]
pub fn put_varint(out: &mut Vec<u8>, value: usize) {
    varint::put(out, value as u64);
}

/// Decodes an unsigned LEB128 number from the front of `input` and advances `input`.
#[inline]
pub fn take_varint(input: &mut &[u8]) -> Result<usize, Malformed> {
    varint::take(input).and_then(|value| usize::try_from(value).ok()).ok_or(Malformed)
}

/// Decodes a length-prefixed byte string from the front of `input` and advances `input`.
#[inline]
pub fn take_bytes<'a>(input: &mut &'a [u8]) -> Result<&'a [u8], Malformed> {
    let len = take_varint(input)?;
    if len > input.len() {
        return Err(Malformed);
    }
    let (bytes, rest) = input.split_at(len);
    *input = rest;
    Ok(bytes)
}

/// Iterates over the commands of a batch; stops after the first malformed one.
#[inline]
pub fn commands(batch: &[u8]) -> impl Iterator<Item = Result<WireCommand<'_>, Malformed>> {
    let mut rest = batch;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let result = take_command(&mut rest);
        if result.is_err() {
            rest = &[];
        }
        Some(result)
    })
}

/// A key that was watched with WATCH; the transaction is aborted if the key has changed since.
#[derive(Debug, PartialEq, Eq)]
pub struct Watched<'a> {
    pub db: u8,
    /// The token that the key's group returned for WATCH, from which it detects changes.
    pub token: &'a [u8],
    pub key: &'a [u8],
}

/// Appends a watched key to the first argument of an encoded transaction. The second argument holds the
/// transaction's commands, encoded as a batch.
pub fn put_watched(out: &mut Vec<u8>, watched: &Watched<'_>) {
    out.push(watched.db);
    put_bytes(out, watched.token);
    put_bytes(out, watched.key);
}

/// Iterates over the watched keys of an encoded transaction; stops after the first malformed one.
pub fn watched(mut rest: &[u8]) -> impl Iterator<Item = Result<Watched<'_>, Malformed>> {
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let result = take_watched(&mut rest);
        if result.is_err() {
            rest = &[];
        }
        Some(result)
    })
}

fn take_watched<'a>(input: &mut &'a [u8]) -> Result<Watched<'a>, Malformed> {
    let (&db, rest) = input.split_first().ok_or(Malformed)?;
    *input = rest;
    Ok(Watched { db, token: take_bytes(input)?, key: take_bytes(input)? })
}

fn take_command<'a>(input: &mut &'a [u8]) -> Result<WireCommand<'a>, Malformed> {
    let (head, rest) = input.split_at_checked(4).ok_or(Malformed)?;
    *input = rest;
    let writer = if head[2] & FLAG_WRITER == 0 { 0 } else { take_writer(input)? };
    let argc = take_varint(input)?;
    let mut args = ArgVec::new();
    for _ in 0..argc {
        args.push(take_bytes(input)?);
    }
    Ok(WireCommand { id: u16::from_le_bytes([head[0], head[1]]), flags: head[2], db: head[3], writer, args })
}

fn take_writer(input: &mut &[u8]) -> Result<u64, Malformed> {
    let (writer, rest) = input.split_first_chunk().ok_or(Malformed)?;
    *input = rest;
    Ok(u64::from_le_bytes(*writer))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Id;

    #[test]
    fn commands_survive_the_round_trip() {
        let long = vec![7u8; 300];
        let mut batch = Vec::new();
        put_command(&mut batch, 513, FLAG_RESP3, 3, &[b"key", b"", &long]);
        put_command(&mut batch, 1, 0, 0, &[]);
        let decoded: Vec<_> = commands(&batch).collect::<Result<_, _>>().unwrap();
        assert_eq!(decoded.len(), 2);
        assert_eq!((first_id(&batch), first_id(b"")), (Some(513), None));
        assert_eq!((decoded[0].id, decoded[0].flags, decoded[0].db), (513, 1, 3));
        assert_eq!(decoded[0].args.as_slice(), [b"key" as &[u8], b"", &long]);
        assert!(decoded[1].args.is_empty());
    }

    #[test]
    fn the_writer_id_is_encoded_only_if_set() {
        let (mut plain, mut none, mut named) = (Vec::new(), Vec::new(), Vec::new());
        put_command(&mut plain, 9, FLAG_RESP3, 1, &[b"key"]);
        put_command_with_writer(0, &mut none, 9, FLAG_RESP3, 1, &[b"key"]);
        put_command_with_writer(77, &mut named, 9, FLAG_RESP3, 1, &[b"key"]);
        assert_eq!(plain, none);
        let decoded = commands(&named).next().unwrap().unwrap();
        assert_eq!((decoded.writer, decoded.flags, decoded.db), (77, FLAG_RESP3 | FLAG_WRITER, 1));
        assert_eq!(decoded.args.as_slice(), [b"key"]);
        assert!((1..named.len()).all(|cut| commands(&named[..cut]).any(|c| c.is_err())));
    }

    #[test]
    fn a_redirect_differs_from_every_reply() {
        let slot = Slot::new(16_383).unwrap();
        assert_eq!(decode_redirect(&encode_redirect(slot)), Some(slot));
        for reply in [&b""[..], b"+OK\r\n", b":1\r\n", b"_\r\n", b"\0\0\0\0"] {
            assert_eq!(decode_redirect(reply), None);
        }
    }

    #[test]
    fn both_special_modes_use_bit_two_and_the_row_tells_them_apart() {
        let decoded = |id: Id, mode: Mode| {
            WireCommand { id: id as u16, flags: mode.flags(), db: 0, writer: 0, args: ArgVec::new() }.mode()
        };
        assert_eq!([Mode::Normal, Mode::Block, Mode::AnySlots].map(Mode::flags), [0, 4, 4]);
        assert_eq!(decoded(Id::Blpop, Mode::Block), Mode::Block);
        for spec in crate::table::all() {
            for mode in [Mode::Normal, Mode::for_plain_listener(spec)] {
                assert_eq!(decoded(spec.id, mode), mode, "{}", spec.full_name);
            }
        }
    }

    #[test]
    fn reads_survive_the_round_trip() {
        let mut bytes = Vec::new();
        put_read(&mut bytes, 3, b"a");
        put_read(&mut bytes, 300, b"");
        assert_eq!(reads(&bytes).collect::<Vec<_>>(), [(3, &b"a"[..]), (300, b"")]);
        assert_eq!(reads(&bytes[..bytes.len() - 1]).count(), 1);
    }

    #[test]
    fn every_truncation_is_refused_or_shorter() {
        let mut batch = Vec::new();
        put_command(&mut batch, 9, 0, 0, &[b"alpha", b"beta"]);
        for cut in 1..batch.len() {
            assert!(commands(&batch[..cut]).any(|c| c.is_err()), "cut at {cut}");
        }
    }
}
