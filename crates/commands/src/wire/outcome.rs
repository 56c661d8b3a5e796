//! The outcome of a command at a storage node: its reply, or the reason why it has none.
//!
//! ```text
//! outcome := RESP bytes                     Reply; RESP never begins with a control character
//!          | 01 ( len:varint bytes )*       WouldBlock
//!          | 02 [ slot:u16le ]              Moved
//!          | 03                             Cancelled
//!          | 04                             Deferred
//!          | 05 stamp:u64le RESP bytes      Stamped
//! ```
//!
//! A sender without [`FLAG_TAGGED`] gets the forms of the formats before 4, which only the command tells apart:
//!
//! | outcome | command | form |
//! |---|---|---|
//! | WouldBlock | a blocking command | no bytes, or `00 ( len:varint bytes )+` |
//! | Moved | a script | `00 slot:u16le` |
//! | Moved | a command on shards | the error `TRYAGAIN` |
//! | Cancelled | STOPWAITING | `+OK` |

use bytes::Bytes;
use topology::Slot;

use super::{FLAG_TAGGED, Flags, put_bytes, take_bytes};
use crate::{CommandError, GroupCommand, Spec, error::NamespaceError};

const UNTAGGED: u8 = 0;
const WOULD_BLOCK: u8 = 1;
const MOVED: u8 = 2;
const CANCELLED: u8 = 3;
const DEFERRED: u8 = 4;
const STAMPED: u8 = 5;
const OK: &[u8] = b"+OK\r\n";

/// The outcome of one command. Apart from [`Outcome::Reply`], no client sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The command's reply, in RESP.
    Reply(Bytes),
    /// The blocking command has no data yet. Unless `args` is empty, it must wait with these arguments, which keep
    /// the meaning that its own had at this attempt.
    WouldBlock { args: Vec<Bytes> },
    /// The command changed nothing and must be routed again: to the group of `slot`, or else by a newer topology.
    Moved { slot: Option<Slot> },
    /// The blocked command of this session was not served, and no longer waits.
    Cancelled,
    /// The command changed nothing, because it or an earlier one of its run needs a key that is not at hand.
    Deferred,
    /// The reply to the first half of a double read, with the stamp for the second.
    Stamped { stamp: u64, reply: Bytes },
}

impl Outcome {
    /// Appends the outcome of a command that has these flags.
    pub fn encode(&self, flags: Flags, out: &mut Vec<u8>) {
        let is_tagged = flags & FLAG_TAGGED != 0;
        let tag = |tag| if is_tagged { tag } else { UNTAGGED };
        match self {
            Self::Reply(reply) => out.extend_from_slice(reply),
            Self::WouldBlock { args } => {
                out.extend((is_tagged || !args.is_empty()).then_some(tag(WOULD_BLOCK)));
                args.iter().for_each(|arg| put_bytes(out, arg));
            }
            Self::Moved { slot: Some(slot) } => {
                out.push(tag(MOVED));
                out.extend_from_slice(&slot.number().to_le_bytes());
            }
            Self::Moved { slot: None } if is_tagged => out.push(MOVED),
            Self::Moved { slot: None } => {
                resp::encode(
                    &CommandError::from(NamespaceError::Changing).into(),
                    resp::Protocol::Resp2,
                    out,
                );
            }
            Self::Cancelled => out.extend_from_slice(if is_tagged { &[CANCELLED] } else { OK }),
            Self::Deferred => out.push(DEFERRED),
            Self::Stamped { stamp, reply } => {
                out.push(STAMPED);
                out.extend_from_slice(&stamp.to_le_bytes());
                out.extend_from_slice(reply);
            }
        }
    }

    /// Decodes the outcomes that only a command of a run can have. Returns `None` for any other.
    #[inline]
    pub fn of_run(bytes: &Bytes) -> Option<Self> {
        match bytes.split_first()? {
            (&DEFERRED, _) => Some(Self::Deferred),
            (&STAMPED, rest) => {
                let (stamp, reply) = rest.split_first_chunk()?;
                Some(Self::Stamped { stamp: u64::from_le_bytes(*stamp), reply: bytes.slice_ref(reply) })
            }
            _ => None,
        }
    }

    /// Decodes the outcome of the command `spec`, in either form.
    pub fn decode(spec: &Spec, bytes: Bytes) -> Self {
        let would_block = |mut rest: &[u8]| {
            let args = std::iter::from_fn(|| Some(bytes.slice_ref(take_bytes(&mut rest).ok()?)));
            Self::WouldBlock { args: args.collect() }
        };
        match (&bytes[..], spec.group_command()) {
            ([], _) => would_block(&[]),
            ([WOULD_BLOCK, rest @ ..], _) => would_block(rest),
            ([UNTAGGED, rest @ ..], _) if spec.timeout.is_some() => would_block(rest),
            ([MOVED | UNTAGGED, slot @ ..], _) => {
                Self::Moved { slot: slot.try_into().ok().map(u16::from_le_bytes).and_then(Slot::new) }
            }
            (error, Some(GroupCommand::Spread)) if error.starts_with(b"-TRYAGAIN") => {
                Self::Moved { slot: None }
            }
            ([CANCELLED], _) | (OK, Some(GroupCommand::StopWaiting)) => Self::Cancelled,
            _ => Self::Reply(bytes),
        }
    }

    /// Returns the reply for the client, which is an error for any other outcome.
    pub fn into_reply(self) -> resp::Reply {
        match self {
            Self::Reply(reply) => resp::Reply::Raw(reply),
            _ => resp::Reply::error("ERR the storage node sent an outcome that does not fit the command"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Id, namespace::TASK};

    #[test]
    fn outcomes_survive_the_round_trip_and_keep_their_untagged_forms() {
        let moved = |slot| Outcome::Moved { slot };
        let cases: [(Id, Outcome, &[u8]); 5] = [
            (Id::Blpop, Outcome::WouldBlock { args: Vec::new() }, b""),
            (Id::Xread, Outcome::WouldBlock { args: vec!["k".into()] }, b"\0\x01k"),
            (Id::Eval, moved(Slot::new(16_383)), b"\0\xff\x3f"),
            (TASK, moved(None), b"-TRYAGAIN The namespaces of the cluster are changing\r\n"),
            (Id::StopWaiting, Outcome::Cancelled, OK),
        ];
        for (id, outcome, untagged) in cases {
            for flags in [0, FLAG_TAGGED] {
                let mut bytes = Vec::new();
                outcome.encode(flags, &mut bytes);
                assert_eq!(bytes == untagged, flags == 0, "{outcome:?}");
                assert_eq!(Outcome::decode(id.spec(), bytes.into()), outcome);
            }
        }
    }

    #[test]
    fn no_reply_of_a_script_is_taken_for_another_outcome() {
        for reply in ["+OK\r\n", ":1\r\n", "_\r\n", "-TRYAGAIN later\r\n"] {
            assert_eq!(Outcome::decode(Id::Eval.spec(), reply.into()), Outcome::Reply(reply.into()));
        }
    }
}
