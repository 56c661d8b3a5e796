//! The encoding of commands and replies between proxy and storage node.
//!
//! A batch is the concatenation of its commands:
//!
//! ```text
//! command := id:u16le  flags:u8  db:u8  [ flags:u8 ]  [ writer:u64le ]  argc:varint  argc × ( len:varint  bytes )
//! replies := n × ( len:varint  outcome )                       see `Outcome`
//! reads   := n × ( command:varint  len:varint  key )
//! ```
//!
//! The highest bit of `id` says that the second byte of flags is there.
//! The arguments exclude the command's name, which `id` stands for. Varints are those of [`varint`].
//! Decoding borrows from the batch and never allocates from a declared count.

pub mod bundle;
mod outcome;

use datatypes::{database, varint};
use resp::Protocol;
use smallvec::SmallVec;

pub use self::outcome::{LongReply, Outcome};
use crate::{GroupCommand, Id, Spec, by_id};

/// The flags of a command.
pub type Flags = u16;

/// Flag bit 0: the client speaks RESP3.
pub const FLAG_RESP3: Flags = 1;

/// Flag bit 1: a blocking command that has no data ends with [`Outcome::WouldBlock`].
pub const FLAG_TRY: Flags = 2;

/// Flag bit 2: the client knows no slots. The command may access keys in any slot of its group, and a command on
/// an entire database covers all slots, not only those announced for its proxy.
pub const FLAG_ANY_SLOTS: Flags = 4;

/// Flag bit 3: the command's key is a shard of a namespace.
pub const FLAG_SHARD: Flags = 8;
/// Flag bit 4: the last argument is the ACL user with whose permissions a script runs. Without this bit the
/// script is unrestricted.
pub const FLAG_USER: Flags = 16;

/// Flag bit 5: the client uses client-side caching and must be notified when a key that it reads changes. The
/// `reads` in the batch's reply list the tracked keys, each with the index of its command in the batch.
pub const FLAG_TRACKED: Flags = 32;
/// Flag bit 6: the command's header is followed by the 8-byte id of a client that must not get invalidations
/// for its own writes (NOLOOP).
pub const FLAG_WRITER: Flags = 64;
/// Flag bit 7: the command does not reset the idle time of its keys (CLIENT NO-TOUCH), unless the command is
/// TOUCH.
pub const FLAG_NO_TOUCH: Flags = 128;
/// Flag bit 8: the command is alone in its batch and blocks until it has data to return.
pub const FLAG_BLOCK: Flags = 1 << 8;
/// Flag bit 9: the sender reads [`Outcome::Moved`]. Others get an error in its place.
pub const FLAG_TAGGED: Flags = 1 << 9;

/// Flag bit 10: the arguments are followed by one more, with the slots that the command covers without naming keys in
/// them. A group that does not serve them all refuses the batch.
pub const FLAG_SLOTS: Flags = 1 << 10;

/// Flag bit 11: the command is a further part of the same divided read as the one before. A wait queue executes both or neither.
pub const FLAG_JOINED: Flags = 1 << 11;
/// Flag bit 12: the command is the first half of a double read, and ends with [`Outcome::Stamped`].
pub const FLAG_STAMP: Flags = 1 << 12;
/// Flag bit 13: the command is the second half of a double read, and has the first half's stamp in the place of the writer.
/// It is not executed, and ends with [`Outcome::Deferred`] if one of its keys may have changed since.
pub const FLAG_CONFIRM: Flags = 1 << 13;
/// Flag bit 14: the command belongs to a live import, and is not refused while that loads or follows. In a transaction
/// with this flag, the commands are [replicated](crate::replicated) ones, and any error rolls all of them back.
pub const FLAG_IMPORT: Flags = 1 << 14;
/// Flag bit 15: the client of this script has not read the slots, so the script may call no command that covers only those
/// of its proxy. Needs [`Feature::ReadSlots`].
pub const FLAG_NO_PART: Flags = 1 << 15;

/// The bit of the id that announces the second byte of flags.
const WIDE: u16 = 1 << 15;

/// Returns the flags for a command of a client that knows no slots. A blocking command accesses only the keys in
/// its arguments, so it needs none.
#[inline]
pub fn any_slots(spec: &Spec) -> Flags {
    if spec.timeout.is_some() { 0 } else { FLAG_ANY_SLOTS }
}

/// Returns the flag bits that encode the client's protocol version.
#[inline]
pub fn flags(protocol: Protocol) -> Flags {
    match protocol {
        Protocol::Resp2 => 0,
        Protocol::Resp3 => FLAG_RESP3,
    }
}

/// The arguments of one command, borrowed from the encoded batch.
pub type ArgVec<'a> = SmallVec<&'a [u8], 8>;

/// One command decoded from a batch.
#[derive(Debug, PartialEq, Eq)]
pub struct WireCommand<'a> {
    pub id: u16,
    pub flags: Flags,
    pub db: u8,
    /// The id of the client that gets no invalidations for this command's writes ([`FLAG_WRITER`]), or 0.
    pub writer: u64,
    pub args: ArgVec<'a>,
    /// The named slots ([`FLAG_SLOTS`]) as `SlotSet::to_bytes` encodes them; empty if there are none.
    pub slots: &'a [u8],
}

impl WireCommand<'_> {
    /// Returns true if the command blocks until it can be served.
    #[inline]
    pub fn blocks(&self) -> bool {
        self.flags & FLAG_BLOCK != 0
    }

    /// Returns true if the command may access any slot of its group.
    #[inline]
    pub fn has_any_slots(&self) -> bool {
        self.flags & FLAG_ANY_SLOTS != 0 && !self.can_block()
    }

    /// Returns true if the command may be executed by a group that has to borrow its keys.
    pub fn may_borrow(&self) -> bool {
        use GroupCommand::{Journal, Marker, Reader, Replication, Spread, Stats, Watch};
        let is_pinned = |spec: &Spec| {
            matches!(
                spec.group_command(),
                Some(Journal | Marker | Reader | Replication | Spread | Stats | Watch)
            )
        };
        (self.flags & FLAG_ANY_SLOTS != 0 || self.can_block())
            && self.slots.is_empty()
            && by_id(self.id).is_some_and(|spec| !is_pinned(spec))
    }

    /// Calls `visit` with the command, or with each command of a transaction.
    pub fn each_inner(&self, visit: &mut dyn FnMut(&'static Spec, &WireCommand<'_>)) {
        let Some(spec) = by_id(self.id) else { return };
        match (spec.group_command(), &*self.args) {
            (Some(GroupCommand::Transaction), [_, queued]) => {
                for inner in commands(queued).map_while(Result::ok) {
                    by_id(inner.id).into_iter().for_each(|spec| visit(spec, &inner));
                }
            }
            _ => visit(spec, self),
        }
    }

    /// Calls `visit` with the database and the name of each key that the command names or watches.
    pub fn each_key(&self, visit: &mut dyn FnMut(u8, &[u8])) {
        if let (true, [keys, _]) = (self.id == Id::Transaction as u16, &*self.args) {
            watched(keys).map_while(Result::ok).for_each(|it| visit(it.db, it.key));
        }
        self.each_inner(&mut |spec, inner| {
            spec.key_positions(&inner.args).for_each(|at| visit(inner.database(), inner.args[at]));
        });
    }

    /// Returns the database of the command's keys.
    #[inline]
    pub fn database(&self) -> u8 {
        if self.flags & FLAG_SHARD == 0 { self.db } else { database::shards_of(self.db) }
    }

    fn can_block(&self) -> bool {
        by_id(self.id).is_some_and(|spec| spec.timeout.is_some())
    }
}

/// The error for a batch of commands that cannot be decoded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed command batch")]
pub struct Malformed;

/// Appends the header of a command; the caller must then append `argc` arguments with [`put_bytes`].
pub fn put_command_head(out: &mut Vec<u8>, id: u16, flags: Flags, db: u8, argc: usize) {
    put_start(out, id, flags, db);
    put_varint(out, argc);
}

#[inline]
fn put_start(out: &mut Vec<u8>, id: u16, flags: Flags, db: u8) {
    let [low, high] = flags.to_le_bytes();
    out.extend_from_slice(&if high == 0 { id } else { id | WIDE }.to_le_bytes());
    out.extend_from_slice(&[low, db]);
    if high != 0 {
        out.push(high);
    }
}

/// Appends a command with its header and all its arguments to a batch.
#[inline]
pub fn put_command(out: &mut Vec<u8>, id: u16, flags: Flags, db: u8, args: &[&[u8]]) {
    put_command_head(out, id, flags, db, args.len());
    for arg in args {
        put_bytes(out, arg);
    }
}

/// Appends a command like [`put_command`], together with the id `writer` of a client that must not get
/// invalidations for its own writes. The id 0 is omitted.
#[inline]
pub fn put_command_with_writer(
    writer: u64,
    out: &mut Vec<u8>,
    id: u16,
    flags: Flags,
    db: u8,
    args: &[&[u8]],
) {
    if writer == 0 {
        return put_command(out, id, flags, db, args);
    }
    put_start(out, id, flags | FLAG_WRITER, db);
    out.extend_from_slice(&writer.to_le_bytes());
    put_varint(out, args.len());
    args.iter().for_each(|arg| put_bytes(out, arg));
}

/// Returns the id of the first command in an encoded batch.
#[inline]
pub fn first_id(batch: &[u8]) -> Option<u16> {
    batch.first_chunk().map(|id| u16::from_le_bytes(*id) & !WIDE)
}

/// Returns true if an encoded command comes from a client that uses client-side caching.
#[inline]
pub fn is_tracked(command: &[u8]) -> bool {
    command.get(2).is_some_and(|&low| Flags::from(low) & FLAG_TRACKED != 0)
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

/// The third argument of a PUBLISH in a transaction if it stands for SPUBLISH. The channel of SPUBLISH would be
/// routed like a key, but may belong to any group.
///
/// The transaction's group replies to such a PUBLISH with the number of receivers if it delivers the message
/// itself. Otherwise the proxy must publish the message, and the reply is an array of the two numbers of its
/// ordinal, or a null if it has none.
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

/// Takes the id, the flags, the database, the writer and the number of arguments of a command.
#[inline]
fn take_head(input: &mut &[u8]) -> Result<(u16, Flags, u8, u64, usize), Malformed> {
    let [id_low, id_high, low, db] = take_array(input)?;
    let id = u16::from_le_bytes([id_low, id_high]);
    let [high] = if id & WIDE == 0 { [0] } else { take_array(input)? };
    let flags = Flags::from_le_bytes([low, high]);
    let writer = if flags & FLAG_WRITER == 0 { 0 } else { u64::from_le_bytes(take_array(input)?) };
    Ok((id & !WIDE, flags, db, writer, take_varint(input)?))
}

/// Returns true if a command of a batch has at least `count` arguments. This is cheaper than decoding the commands.
pub fn has_arguments(mut batch: &[u8], count: usize) -> bool {
    while let Ok((.., argc)) = take_head(&mut batch) {
        if argc >= count {
            return true;
        } else if (0..argc).any(|_| take_bytes(&mut batch).is_err()) {
            break;
        }
    }
    false
}

/// Returns the client of a batch's first command if that is not to be notified of its own writes, or else 0.
pub fn first_writer(mut batch: &[u8]) -> u64 {
    take_head(&mut batch).map_or(0, |(.., writer, _)| writer)
}

/// Takes the first command of a batch.
#[inline]
pub fn take_command<'a>(input: &mut &'a [u8]) -> Result<WireCommand<'a>, Malformed> {
    let (id, flags, db, writer, argc) = take_head(input)?;
    let mut args = ArgVec::new();
    for _ in 0..argc {
        args.push(take_bytes(input)?);
    }
    let slots = if flags & FLAG_SLOTS == 0 { &[][..] } else { args.pop().ok_or(Malformed)? };
    Ok(WireCommand { id, flags, db, writer, args, slots })
}

fn take_array<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], Malformed> {
    let (array, rest) = input.split_first_chunk().ok_or(Malformed)?;
    *input = rest;
    Ok(*array)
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
        assert!(has_arguments(&batch, 3) && !has_arguments(&batch, 4));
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
    fn blocking_and_any_slots_are_told_apart() {
        let decoded = |id: Id, flags: Flags| {
            let mut batch = Vec::new();
            put_command_with_writer(7, &mut batch, id as u16, flags, 1, &[b"k"]);
            assert_eq!(first_id(&batch), Some(id as u16));
            let command = commands(&batch).next().unwrap().unwrap();
            assert_eq!((command.id, command.db, command.writer), (id as u16, 1, 7));
            (command.blocks(), command.has_any_slots())
        };
        assert_eq!(decoded(Id::Blpop, FLAG_BLOCK | FLAG_TAGGED), (true, false));
        for spec in crate::table::all() {
            assert_eq!(decoded(spec.id, FLAG_TAGGED), (false, false));
            let expected = (false, spec.timeout.is_none());
            assert_eq!(decoded(spec.id, any_slots(spec)), expected, "{}", spec.full_name);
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
