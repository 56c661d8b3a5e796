//! Sends a long payload in pieces, and joins them.
//!
//! gRPC copies each message into a buffer, which then keeps its size for as long as the stream lasts. With pieces, a leader
//! holds a long entry once, however many followers it has.

use bytes::Bytes;
use proto::v1::RaftItem;

use super::{MESSAGE_BYTES_MAX, codec::Malformed, outbox::FRAME_BYTES};

/// Returns the items for a payload that begins in `first` and goes on in `rest`. They share its bytes.
pub(super) fn cut(first: RaftItem, rest: Vec<Bytes>) -> impl Iterator<Item = RaftItem> {
    let mut remaining = length(&first, &rest) as u64;
    let parts = [first.payload.clone()].into_iter().chain(rest);
    let pieces = parts.flat_map(|part| {
        (0..part.len()).step_by(FRAME_BYTES).map(move |at| part.slice(at..part.len().min(at + FRAME_BYTES)))
    });
    pieces.map(move |payload| {
        remaining -= payload.len() as u64;
        RaftItem { payload, remaining, ..first }
    })
}

/// Returns one item with a copy of that payload, for a peer that does not join pieces.
pub(super) fn whole(first: RaftItem, mut rest: Vec<Bytes>) -> RaftItem {
    rest.insert(0, first.payload);
    RaftItem { payload: rest.concat().into(), ..first }
}

pub(super) fn length(first: &RaftItem, rest: &[Bytes]) -> usize {
    first.payload.len() + rest.iter().map(Bytes::len).sum::<usize>()
}

/// The last piece that has arrived on a connection, and the bytes of its payload so far.
#[derive(Default)]
pub(super) struct Joiner(Option<(RaftItem, Vec<u8>)>);

impl Joiner {
    /// Takes the next item of the connection, and returns it with its whole payload once that has arrived.
    pub fn join(&mut self, mut item: RaftItem) -> Result<Option<RaftItem>, Malformed> {
        let expected = item.remaining.saturating_add(item.payload.len() as u64);
        let mut bytes =
            match self.0.take().filter(|(last, _)| (last.stream, last.kind) == (item.stream, item.kind)) {
                Some((last, bytes)) if last.remaining == expected => bytes,
                None if item.remaining == 0 => return Ok(Some(item)),
                None if expected <= MESSAGE_BYTES_MAX as u64 => Vec::with_capacity(expected as usize),
                _ => return Err(Malformed),
            };
        bytes.extend_from_slice(&std::mem::take(&mut item.payload));
        if item.remaining == 0 {
            return Ok(Some(RaftItem { payload: bytes.into(), ..item }));
        }
        self.0 = Some((item, bytes));
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use proto::v1::RaftKind;

    use super::*;

    fn parts() -> (RaftItem, Vec<Bytes>) {
        let long: Vec<u8> = (0..=250).cycle().take(2 * FRAME_BYTES + 1).collect();
        let first = RaftItem { group: 3, stream: 7, payload: "head".into(), ..RaftItem::default() };
        (first, vec![long.into(), Bytes::new(), "tail".into()])
    }

    #[test]
    fn pieces_share_their_bytes_and_join_to_the_whole() {
        let (first, rest) = parts();
        let pieces: Vec<_> = cut(first.clone(), rest.clone()).collect();
        assert!(pieces.iter().map(|piece| piece.payload.len()).eq([4, FRAME_BYTES, FRAME_BYTES, 1, 4]));
        assert_eq!(pieces[1].payload.as_ptr(), rest[0].as_ptr());
        let mut joiner = Joiner::default();
        let joined: Vec<_> = pieces.into_iter().filter_map(|piece| joiner.join(piece).unwrap()).collect();
        assert!(joined == [whole(first, rest)]);
    }

    #[test]
    fn another_item_withdraws_a_payload_and_a_gap_is_refused() {
        let (first, rest) = parts();
        let pieces: Vec<_> = cut(first.clone(), rest).collect();
        let closing = RaftItem { kind: RaftKind::Closed.into(), ..first.clone() };
        let mut joiner = Joiner::default();
        for other in [closing, RaftItem { stream: 8, ..first.clone() }] {
            assert_eq!(joiner.join(pieces[0].clone()), Ok(None));
            assert_eq!(joiner.join(other.clone()), Ok(Some(other)));
            assert!(joiner.0.is_none());
        }
        assert_eq!(joiner.join(pieces[0].clone()), Ok(None));
        assert_eq!(joiner.join(pieces[4].clone()), Err(Malformed));
        assert_eq!(joiner.join(RaftItem { remaining: u64::MAX, ..first }), Err(Malformed));
    }
}
