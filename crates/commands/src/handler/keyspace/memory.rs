//! The handler of MEMORY USAGE, which reports the bytes stored for a key.

use datatypes::ReadView;
use datatypes::size::stored_bytes;
use resp::Reply;

use super::super::{Outcome, reader};
use crate::args::{int, is};
use crate::{Args, CommandError, Cx};

/// The number of elements that MEMORY USAGE samples by default, as in Redis.
const SAMPLES_DEFAULT: u64 = 5;

/// Executes `MEMORY USAGE key [SAMPLES count]`; a count of 0 samples all elements.
pub fn usage(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let key = args.at(1)?;
    let samples = samples(args.from(2))?;
    match reader(kv, cx).peek(key)? {
        Some(record) => Ok(Reply::Int(stored_bytes(kv, &record, cx.db, key, samples)?.cast_signed())),
        None => Ok(Reply::Null),
    }
}

fn samples(words: &[&[u8]]) -> Result<u64, CommandError> {
    let mut samples = SAMPLES_DEFAULT;
    let (options, rest) = words.as_chunks();
    for [word, count] in options {
        if !is(word, "SAMPLES") {
            return Err(CommandError::Syntax);
        }
        samples = match u64::try_from(int(count)?).map_err(|_| CommandError::Syntax)? {
            0 => u64::MAX,
            samples => samples,
        };
    }
    if rest.is_empty() { Ok(samples) } else { Err(CommandError::Syntax) }
}
