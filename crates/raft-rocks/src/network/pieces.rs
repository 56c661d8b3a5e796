//! Sends the long payload of a Raft item in [pieces](proto::pieces), so that a leader holds a long entry once, however many
//! followers it has.

use bytes::Bytes;
use proto::{pieces, v1::RaftItem};

use super::{MESSAGE_BYTES_MAX, codec::Malformed};

/// An item to send, whose payload goes on in `rest`.
#[derive(Clone)]
pub(super) struct Outgoing {
    pub item: RaftItem,
    pub rest: Vec<Bytes>,
}

impl From<RaftItem> for Outgoing {
    fn from(item: RaftItem) -> Self {
        Self { item, rest: Vec::new() }
    }
}

impl Outgoing {
    pub fn payload_bytes(&self) -> usize {
        self.item.payload.len() + self.rest.iter().map(Bytes::len).sum::<usize>()
    }

    /// Returns an item for each piece of the payload.
    pub fn cut(self) -> impl Iterator<Item = RaftItem> {
        let Self { item, mut rest } = self;
        rest.insert(0, item.payload.clone());
        pieces::cut(rest).map(move |(payload, remaining)| RaftItem { payload, remaining, ..item })
    }
}

/// The stream and kind of the last item that has arrived on a connection, and the pieces of its payload so far.
#[derive(Default)]
pub(super) struct Joiner {
    last: (u64, i32),
    pieces: pieces::Joiner,
}

impl Joiner {
    /// Takes the next item of the connection, and returns it with its whole payload once that has arrived.
    pub fn join(&mut self, item: RaftItem) -> Result<Option<RaftItem>, Malformed> {
        if self.last != (item.stream, item.kind) {
            *self = Self { last: (item.stream, item.kind), ..Self::default() };
        }
        let whole =
            self.pieces.join(item.payload, item.remaining, MESSAGE_BYTES_MAX).map_err(|_| Malformed)?;
        Ok(whole.map(|payload| RaftItem { payload, ..item }))
    }
}

#[cfg(test)]
mod tests {
    use proto::{pieces::PIECE_BYTES, v1::RaftKind};

    use super::*;

    fn outgoing() -> Outgoing {
        let long: Vec<u8> = (0..=250).cycle().take(2 * PIECE_BYTES + 1).collect();
        let item = RaftItem { group: 3, stream: 7, payload: "head".into(), ..RaftItem::default() };
        Outgoing { item, rest: vec![long.into(), Bytes::new(), "tail".into()] }
    }

    #[test]
    fn pieces_share_their_bytes_and_join_to_the_whole() {
        let outgoing = outgoing();
        let pieces: Vec<_> = outgoing.clone().cut().collect();
        assert!(pieces.iter().map(|piece| piece.payload.len()).eq([4, PIECE_BYTES, PIECE_BYTES, 1, 4]));
        assert_eq!(pieces[1].payload.as_ptr(), outgoing.rest[0].as_ptr());
        let mut joiner = Joiner::default();
        let joined: Vec<_> = pieces.into_iter().filter_map(|piece| joiner.join(piece).unwrap()).collect();
        let payload =
            [std::slice::from_ref(&outgoing.item.payload), &outgoing.rest[..]].concat().concat().into();
        assert!(joined == [RaftItem { payload, ..outgoing.item }]);
    }

    #[test]
    fn another_item_withdraws_a_payload_and_a_gap_is_refused() {
        let (first, pieces): (_, Vec<_>) = (outgoing().item, outgoing().cut().collect());
        let closing = RaftItem { kind: RaftKind::Closed.into(), ..first.clone() };
        let mut joiner = Joiner::default();
        for other in [closing, RaftItem { stream: 8, ..first.clone() }] {
            assert_eq!(joiner.join(pieces[0].clone()), Ok(None));
            assert_eq!(joiner.join(other.clone()), Ok(Some(other)));
            assert!(joiner.pieces == pieces::Joiner::default(), "the withdrawn pieces are freed");
        }
        assert_eq!(joiner.join(pieces[0].clone()), Ok(None));
        assert_eq!(joiner.join(pieces[4].clone()), Err(Malformed));
        assert_eq!(Joiner::default().join(RaftItem { remaining: u64::MAX, ..first }), Err(Malformed));
    }
}
