//! Sends the commands of a long batch in pieces, and joins them (ADR 56).
//!
//! gRPC copies each message into a buffer at both ends, which then keeps its size for as long as the stream lasts.

use std::collections::VecDeque;

use crate::v1::{Batch, DataRequest};

/// The most bytes of commands that a batch carries itself.
const WHOLE_BYTES_MAX: usize = 4 << 20;
const PIECE_BYTES: usize = 1 << 20;

/// The messages into which a request was cut, and which have not been sent yet.
#[derive(Default)]
pub struct Cutter(VecDeque<DataRequest>);

impl Cutter {
    /// Returns the next message. Once all are sent, `collect` gives the next request, which is cut if it `may_cut`.
    pub fn next(
        &mut self,
        collect: impl FnOnce() -> Option<DataRequest>,
        may_cut: impl FnOnce() -> bool,
    ) -> Option<DataRequest> {
        if self.0.is_empty() {
            let request = collect()?;
            if !(request.batches.iter().any(is_long) && may_cut()) {
                return Some(request);
            }
            request.batches.into_iter().for_each(|batch| self.push(batch));
        }
        self.0.pop_front()
    }

    fn push(&mut self, mut batch: Batch) {
        if is_long(&batch) {
            let commands = std::mem::take(&mut batch.commands);
            self.0.extend(commands.chunks(PIECE_BYTES).map(|piece| DataRequest {
                batches: Vec::new(),
                piece: commands.slice_ref(piece),
                pieces_bytes: commands.len() as u64,
            }));
        }
        self.0.push_back(DataRequest { batches: vec![batch], ..DataRequest::default() });
    }
}

fn is_long(batch: &Batch) -> bool {
    batch.commands.len() > WHOLE_BYTES_MAX
}

/// The pieces that have arrived on a stream.
#[derive(Default)]
pub struct Joiner {
    commands: Vec<u8>,
    expected_bytes: usize,
}

impl Joiner {
    /// Returns the whole batches of a message, or `None` if it does not fit the earlier pieces or announces over `bytes_max`.
    pub fn join(&mut self, message: DataRequest, bytes_max: usize) -> Option<Vec<Batch>> {
        let DataRequest { mut batches, piece, pieces_bytes } = message;
        if pieces_bytes > 0 {
            if self.expected_bytes == 0 {
                self.expected_bytes = usize::try_from(pieces_bytes).ok().filter(|&it| it <= bytes_max)?;
                self.commands.reserve_exact(self.expected_bytes);
            }
            (self.commands.len() + piece.len() <= self.expected_bytes).then_some(())?;
            self.commands.extend_from_slice(&piece);
        }
        if self.expected_bytes > 0
            && let Some(first) = batches.first_mut()
        {
            let Self { commands, expected_bytes } = std::mem::take(self);
            first.commands = (commands.len() == expected_bytes).then_some(commands)?.into();
        }
        Some(batches)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batches() -> Vec<Batch> {
        let batch = |len| Batch { commands: (0..=250).cycle().take(len).collect(), ..Batch::default() };
        [3, WHOLE_BYTES_MAX + 1, WHOLE_BYTES_MAX + PIECE_BYTES, 0].map(batch).into()
    }

    fn messages(may_cut: bool) -> Vec<DataRequest> {
        let mut request = Some(DataRequest { batches: batches(), ..DataRequest::default() });
        let mut cutter = Cutter::default();
        std::iter::from_fn(|| cutter.next(|| request.take(), || may_cut)).collect()
    }

    #[test]
    fn batches_arrive_whole_and_in_order() {
        for (may_cut, count) in [(true, 14), (false, 1)] {
            let (messages, mut joiner) = (messages(may_cut), Joiner::default());
            assert_eq!(messages.len(), count);
            assert!(messages.into_iter().flat_map(|it| joiner.join(it, usize::MAX).unwrap()).eq(batches()));
        }
    }

    #[test]
    fn too_few_pieces_and_too_many_are_refused() {
        let messages = messages(true);
        let fit = |order: &[usize], bytes_max| {
            let mut joiner = Joiner::default();
            order.iter().all(|&at| joiner.join(messages[at].clone(), bytes_max).is_some())
        };
        assert!(fit(&[1, 2, 3, 4, 5, 6], usize::MAX));
        assert!(!fit(&[1, 2, 3, 4, 6], usize::MAX) && !fit(&[1, 2, 3, 4, 4], usize::MAX));
        assert!(!fit(&[1], WHOLE_BYTES_MAX));
    }
}
