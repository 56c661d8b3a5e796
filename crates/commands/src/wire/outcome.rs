//! The outcome of a command at a storage node: its reply, or the reason why it has none.
//!
//! ```text
//! outcome := RESP bytes                     Reply; RESP never begins with a control character
//!          | 01 ( len:varint bytes )*       WouldBlock
//!          | 02                             Moved
//!          | 03                             Cancelled
//!          | 04                             Deferred
//!          | 05 stamp:u64le RESP bytes      Stamped
//!          | 06                             Cut
//!          | 07                             Long
//!          | 08 group:u64le id:u64le length:u64le   a [`LongReply`]
//! ```
//!
//! A sender without [`FLAG_TAGGED`] gets the error `TRYAGAIN` in the place of `Moved`.

use bytes::Bytes;

use super::{FLAG_TAGGED, Flags, put_bytes, take_bytes};
use crate::{CommandError, error::NamespaceError};

const WOULD_BLOCK: u8 = 1;
const MOVED: u8 = 2;
const CANCELLED: u8 = 3;
const DEFERRED: u8 = 4;
const STAMPED: u8 = 5;
const CUT: u8 = 6;
const LONG: u8 = 7;
const LONG_REPLY: u8 = 8;

/// The outcome of a job whose reply stays with its group, from which the proxy fetches it in pieces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LongReply {
    pub group: u64,
    pub id: u64,
    /// The bytes of the reply.
    pub length: u64,
}

impl LongReply {
    pub fn encode(self) -> Vec<u8> {
        [&[LONG_REPLY][..], [self.group, self.id, self.length].map(u64::to_le_bytes).as_flattened()].concat()
    }

    /// Returns `None` for any other outcome.
    #[inline]
    pub fn decode(outcome: &[u8]) -> Option<Self> {
        let &[group, id, length] = outcome.strip_prefix(&[LONG_REPLY])?.as_chunks().0 else { return None };
        let [group, id, length] = [group, id, length].map(u64::from_le_bytes);
        Some(Self { group, id, length })
    }
}

/// The outcome of one command. Apart from [`Outcome::Reply`], no client sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The command's reply, in RESP.
    Reply(Bytes),
    /// The blocking command has no data yet. Unless `args` is empty, it must wait with these arguments, which keep
    /// the meaning that its own had at this attempt.
    WouldBlock { args: Vec<Bytes> },
    /// The command changed nothing and must be routed again, by a newer topology.
    Moved,
    /// The blocked command of this session was not served, and no longer waits.
    Cancelled,
    /// The command changed nothing, because it or an earlier one of its run needs a key that is not at hand.
    Deferred,
    /// The command changed nothing, because a batch without runs has ended before it. So have all later ones of the batch.
    Cut,
    /// The command changed nothing, because it is long. It must come again alone, as a job.
    Long,
    /// The reply to the first half of a double read, with the stamp for the second.
    Stamped { stamp: u64, reply: Bytes },
}

impl Outcome {
    /// Appends the outcome of a command that has these flags.
    pub fn encode(&self, flags: Flags, out: &mut Vec<u8>) {
        match self {
            Self::Reply(reply) => out.extend_from_slice(reply),
            Self::WouldBlock { args } => {
                out.push(WOULD_BLOCK);
                args.iter().for_each(|arg| put_bytes(out, arg));
            }
            Self::Moved if flags & FLAG_TAGGED != 0 => out.push(MOVED),
            Self::Moved => {
                resp::encode(
                    &CommandError::from(NamespaceError::Changing).into(),
                    resp::Protocol::Resp2,
                    out,
                );
            }
            Self::Cancelled => out.push(CANCELLED),
            Self::Deferred => out.push(DEFERRED),
            Self::Cut => out.push(CUT),
            Self::Long => out.push(LONG),
            Self::Stamped { stamp, reply } => {
                out.push(STAMPED);
                out.extend_from_slice(&stamp.to_le_bytes());
                out.extend_from_slice(reply);
            }
        }
    }

    /// Returns true if these bytes are [`Outcome::Cut`].
    #[inline]
    pub fn is_cut(bytes: &[u8]) -> bool {
        bytes == [CUT]
    }

    /// Returns true if these bytes are [`Outcome::Long`].
    pub fn is_long(bytes: &[u8]) -> bool {
        bytes == [LONG]
    }

    /// Returns true if the outcomes of a batch end with [`Outcome::Cut`].
    #[inline]
    pub fn are_cut(mut outcomes: &[u8]) -> bool {
        // No reply in RESP ends with this byte, so the outcomes are hardly ever read.
        outcomes.last() == Some(&CUT)
            && std::iter::from_fn(|| take_bytes(&mut outcomes).ok()).last().is_some_and(Self::is_cut)
    }

    /// Decodes the outcomes that only a command of a run can have. Returns `None` for any other.
    #[inline]
    pub fn of_run(bytes: &Bytes) -> Option<Self> {
        match bytes.split_first()? {
            (&DEFERRED, _) => Some(Self::Deferred),
            (&LONG, _) => Some(Self::Long),
            (&STAMPED, rest) => {
                let (stamp, reply) = rest.split_first_chunk()?;
                Some(Self::Stamped { stamp: u64::from_le_bytes(*stamp), reply: bytes.slice_ref(reply) })
            }
            _ => None,
        }
    }

    /// Decodes the outcome of a command that was sent outside a run.
    pub fn decode(bytes: Bytes) -> Self {
        match &bytes[..] {
            [WOULD_BLOCK, rest @ ..] => {
                let mut rest = rest;
                let args = std::iter::from_fn(|| Some(bytes.slice_ref(take_bytes(&mut rest).ok()?)));
                Self::WouldBlock { args: args.collect() }
            }
            [MOVED] => Self::Moved,
            [CANCELLED] => Self::Cancelled,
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

    fn decoded(outcome: &Outcome, flags: Flags) -> Outcome {
        let mut bytes = Vec::new();
        outcome.encode(flags, &mut bytes);
        Outcome::decode(bytes.into())
    }

    #[test]
    fn outcomes_survive_the_round_trip() {
        let waits = [Vec::new(), vec!["k".into()]].map(|args| Outcome::WouldBlock { args });
        let replies = ["+OK\r\n", "_\r\n", "-TRYAGAIN later\r\n"].map(|reply| Outcome::Reply(reply.into()));
        for outcome in waits.into_iter().chain(replies).chain([Outcome::Moved, Outcome::Cancelled]) {
            assert_eq!(decoded(&outcome, FLAG_TAGGED), outcome);
        }
    }

    #[test]
    fn a_sender_that_reads_no_tags_is_told_to_try_again() {
        let error = "-TRYAGAIN The namespaces of the cluster are changing\r\n";
        assert_eq!(decoded(&Outcome::Moved, 0), Outcome::Reply(error.into()));
    }
}
