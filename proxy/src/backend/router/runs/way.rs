//! Chooses the way of an exclusive run that joins no bundle. It only looks at the commands, and sends nothing.

use super::plan::{Placed, QUEUED_RUN_MAX};

/// The number of consecutive commands of one route that are worth a round trip, whatever follows them.
pub const LONG_PIECE: usize = 32;
/// The most pieces, each of one route, in which a pipeline is faster than in a wait queue, and than in a double read.
pub const WRITE_PIECES_MAX: usize = 3;
const READ_PIECES_MAX: usize = 2;
/// The most commands that are deferred together and go to a wait queue one by one, because a lone command cuts no bundle.
const LONE_MAX: usize = 4;

/// The way in which the first `length` commands of a window are sent.
#[derive(Debug, PartialEq, Eq)]
pub enum Way {
    /// The commands have one route, and go in its ordinary batch. `has_more_pieces` if other routes follow in the window.
    Piece {
        queue: usize,
        length: usize,
        has_more_pieces: bool,
    },
    DoubleRead {
        length: usize,
    },
    WaitQueue {
        length: usize,
    },
}

/// The properties of a command that decide its way.
#[derive(Default, Clone, Copy)]
pub struct Shape {
    pub is_read: bool,
    pub is_deferred: bool,
    /// True for a part of a divided read, and true if a further part of that read waits behind it.
    pub is_divided: bool,
    pub is_followed: bool,
}

/// The state of the client and of its worker.
#[derive(Default, Clone, Copy)]
pub struct Situation {
    /// True if the client's double read has failed too often.
    pub has_failed_read: bool,
    /// True if other clients fill bundles, which this client's claims would cut.
    pub spares_bundles: bool,
    /// True if the worker has so many piped commands in wait queues that they mostly wait for each other.
    pub is_crowded: bool,
    /// True if each run may have to wait for a long script, so that a pipeline must take as few as possible.
    pub is_held_up: bool,
}

/// Returns the longest start of `window` with at most `length` commands that leaves no divided read incomplete.
pub fn whole_reads(window: &[Placed], length: usize, shape: impl Fn(usize) -> Shape) -> &[Placed] {
    let length = length.min(window.len());
    &window[..length - window[..length].iter().rev().take_while(|(at, _)| shape(*at).is_followed).count()]
}

/// Returns the way of the first commands of a window, which is not empty.
pub fn choose(window: &[Placed], shape: impl Fn(usize) -> Shape, situation: Situation) -> Way {
    let Situation { has_failed_read, spares_bundles, is_crowded, is_held_up } = situation;
    let spares_wait_queue = (spares_bundles || has_failed_read || is_crowded) && !is_held_up;
    let needs_wait_queue =
        |&&(at, queue): &&Placed| queue.is_none() || shape(at).is_deferred || shape(at).is_divided;
    let for_wait_queue =
        if spares_wait_queue { window.iter().take_while(needs_wait_queue).count() } else { window.len() };
    let (first, route) = window[0];
    if shape(first).is_deferred {
        let goes_alone = spares_bundles && !is_held_up && for_wait_queue <= LONE_MAX;
        return Way::WaitQueue { length: if goes_alone { 1 } else { for_wait_queue } };
    }
    let leading = |is_of_kind: &dyn Fn(&Placed) -> bool| {
        whole_reads(window, window.iter().take_while(|placed| is_of_kind(placed)).count(), &shape).len()
    };
    let reads = leading(&|&(at, queue)| queue.is_some() && shape(at).is_read);
    let piece = leading(&|&(_, queue)| queue == route);
    let pieces = window[..window.len().min(QUEUED_RUN_MAX)].chunk_by(|one, next| one.1 == next.1).count();
    let pieces_max = if reads == window.len() { READ_PIECES_MAX } else { WRITE_PIECES_MAX };
    let reads_twice = reads > piece && !has_failed_read;
    match route.filter(|_| piece > 0) {
        Some(queue) if pieces <= pieces_max || piece >= LONG_PIECE || spares_wait_queue && !reads_twice => {
            Way::Piece { queue, length: piece, has_more_pieces: pieces > 1 }
        }
        _ if reads_twice => Way::DoubleRead { length: reads },
        _ => Way::WaitQueue { length: for_wait_queue },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a command: its queue or `*` for several, `r` for a read, `d` if deferred, `+` if a part of it follows.
    fn way_of(commands: &str, situation: Situation) -> Way {
        let words = Vec::from_iter(commands.split(' '));
        let window = Vec::from_iter(words.iter().enumerate().map(|(at, word)| (at, word[..1].parse().ok())));
        let shape = |at: usize| Shape {
            is_read: words[at].contains('r'),
            is_deferred: words[at].contains('d'),
            is_divided: words[at.saturating_sub(1)..=at].iter().any(|word| word.contains('+')),
            is_followed: words[at].contains('+'),
        };
        choose(&window, shape, situation)
    }

    #[test]
    fn each_pipeline_goes_its_cheapest_way() {
        let calm = Situation::default();
        let crowded = Situation { is_crowded: true, ..calm };
        let failed = Situation { has_failed_read: true, ..calm };
        let bundling = Situation { spares_bundles: true, ..calm };
        let piece = |length, has_more_pieces| Way::Piece { queue: 1, length, has_more_pieces };
        let long = format!("{}2 1 2", "1 ".repeat(LONG_PIECE));
        for (commands, situation, way) in [
            ("1 1", calm, piece(2, false)),
            ("1 1 2 1", calm, piece(2, true)),
            ("1 2 1 2", calm, Way::WaitQueue { length: 4 }),
            (&long, calm, piece(LONG_PIECE, true)),
            ("1 2 1 2", crowded, piece(1, true)),
            ("1 2 1 2", Situation { is_held_up: true, ..crowded }, Way::WaitQueue { length: 4 }),
            ("* * 1 *", crowded, Way::WaitQueue { length: 2 }),
            ("1r 2r", calm, piece(1, true)),
            ("1r 2r 1r", calm, Way::DoubleRead { length: 3 }),
            ("1r 2r 1r", failed, piece(1, true)),
            ("1r+ 2r", calm, Way::DoubleRead { length: 2 }),
            ("1r+ 2r 1r", failed, Way::WaitQueue { length: 2 }),
            ("1d 1d 2", calm, Way::WaitQueue { length: 3 }),
            ("1d 1d 2", bundling, Way::WaitQueue { length: 1 }),
        ] {
            assert_eq!(way_of(commands, situation), way, "{commands}");
        }
    }
}
