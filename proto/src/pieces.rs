//! Cuts the long payloads of a stream into pieces, and joins them (ADR 56).
//!
//! gRPC copies each message into a buffer at both ends, which then keeps its size for as long as the stream lasts.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::v1::{Batch, DataRequest};

pub const PIECE_BYTES: usize = 1 << 20;
/// The most bytes of commands that a batch carries itself.
const WHOLE_BYTES_MAX: usize = 4 << 20;

/// Returns the pieces of a payload that consists of `parts`, each with the number of bytes after it. Nothing is copied.
pub fn cut(parts: Vec<Bytes>) -> impl Iterator<Item = (Bytes, u64)> {
    let mut remaining: usize = parts.iter().map(Bytes::len).sum();
    let pieces = parts.into_iter().flat_map(|part| {
        (0..part.len()).step_by(PIECE_BYTES).map(move |at| part.slice(at..part.len().min(at + PIECE_BYTES)))
    });
    pieces.map(move |piece| {
        remaining -= piece.len();
        (piece, remaining as u64)
    })
}

/// The error for a piece that does not continue the earlier ones, or whose payload is too long.
#[derive(Debug, PartialEq, Eq)]
pub struct Misfit;

/// The pieces of one payload that have arrived.
#[derive(Default, PartialEq, Eq)]
pub struct Joiner {
    bytes: Vec<u8>,
    remaining: u64,
}

impl Joiner {
    /// Takes a piece with the number of bytes after it, and returns the payload once it is whole.
    pub fn join(&mut self, piece: Bytes, remaining: u64, bytes_max: usize) -> Result<Option<Bytes>, Misfit> {
        let expected = remaining.saturating_add(piece.len() as u64);
        match self.remaining {
            0 if remaining == 0 => return Ok(Some(piece)),
            0 if expected <= bytes_max as u64 => self.bytes = Vec::with_capacity(expected as usize),
            earlier if earlier == expected => {}
            _ => return Err(Misfit),
        }
        self.bytes.extend_from_slice(&piece);
        self.remaining = remaining;
        Ok((remaining == 0).then(|| std::mem::take(&mut self.bytes).into()))
    }

    /// Returns the batches of a message, with all their commands.
    pub fn join_batches(&mut self, message: DataRequest, bytes_max: usize) -> Result<Vec<Batch>, Misfit> {
        let DataRequest { mut batches, piece, remaining } = message;
        match (self.join(piece, remaining, bytes_max)?, &mut batches[..]) {
            (Some(commands), _) if commands.is_empty() => {}
            (Some(commands), [batch]) => batch.commands = commands,
            (None, []) => {}
            _ => return Err(Misfit),
        }
        Ok(batches)
    }
}

/// The messages into which a request was cut, and which have not been sent yet.
#[derive(Default)]
pub struct Cutter(VecDeque<DataRequest>);

impl Cutter {
    /// Returns the next message. Once all are sent, `collect` gives the next request.
    pub fn next(&mut self, collect: impl FnOnce() -> Option<DataRequest>) -> Option<DataRequest> {
        if self.0.is_empty() {
            let request = collect()?;
            if !request.batches.iter().any(is_long) {
                return Some(request);
            }
            request.batches.into_iter().for_each(|batch| self.push(batch));
        }
        self.0.pop_front()
    }

    fn push(&mut self, mut batch: Batch) {
        let mut last = DataRequest::default();
        if is_long(&batch) {
            let pieces = cut(vec![std::mem::take(&mut batch.commands)]);
            self.0.extend(pieces.map(|(piece, remaining)| DataRequest {
                batches: Vec::new(),
                piece,
                remaining,
            }));
            last = self.0.pop_back().unwrap_or_default();
        }
        self.0.push_back(DataRequest { batches: vec![batch], ..last });
    }
}

fn is_long(batch: &Batch) -> bool {
    batch.commands.len() > WHOLE_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batches() -> Vec<Batch> {
        let batch = |len| Batch { commands: (0..=250).cycle().take(len).collect(), ..Batch::default() };
        [3, WHOLE_BYTES_MAX + 1, WHOLE_BYTES_MAX + PIECE_BYTES, 0].map(batch).into()
    }

    fn messages() -> Vec<DataRequest> {
        let mut request = Some(DataRequest { batches: batches(), ..DataRequest::default() });
        let mut cutter = Cutter::default();
        std::iter::from_fn(|| cutter.next(|| request.take())).collect()
    }

    #[test]
    fn batches_arrive_whole_and_in_order() {
        let (messages, mut joiner) = (messages(), Joiner::default());
        assert_eq!(messages.len(), 12);
        assert!(
            messages.into_iter().flat_map(|it| joiner.join_batches(it, usize::MAX).unwrap()).eq(batches())
        );
    }

    #[test]
    fn too_few_pieces_and_too_many_are_refused() {
        let messages = messages();
        let fit = |order: &[usize], bytes_max| {
            let mut joiner = Joiner::default();
            order.iter().all(|&at| joiner.join_batches(messages[at].clone(), bytes_max).is_ok())
        };
        assert!(fit(&[1, 2, 3, 4, 5, 6], usize::MAX));
        assert!(
            [[1, 2, 3, 4, 0], [1, 2, 3, 4, 4], [1, 2, 3, 5, 6]].iter().all(|order| !fit(order, usize::MAX))
        );
        assert!(!fit(&[1], WHOLE_BYTES_MAX));
    }
}
