//! Timeouts of blocking commands such as BLPOP.
//!
//! The handler of a blocking command tries once and never waits. The proxy and the storage node do the
//! waiting, with the timeout that the command's table row locates among the arguments.

use std::borrow::Cow;

use datatypes::number::{LongDouble, parse_f64, parse_f64_like_c, parse_i64};

use crate::{Args, CommandError, options::Options};

/// The position of the timeout among the arguments of a blocking command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timeout {
    /// The timeout is the first argument, in seconds.
    First,
    /// The timeout is the last argument, in seconds.
    Last,
    /// The timeout follows the last occurrence of the option `name`, in milliseconds. Without that option the
    /// command does not block.
    Option { name: &'static str, options: &'static Options },
}

/// The reason why a timeout argument is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeoutError {
    NotFloat,
    NotInteger,
    Negative,
    OutOfRange,
}

impl TimeoutError {
    pub(crate) fn text(self) -> Cow<'static, [u8]> {
        Cow::Borrowed(match self {
            Self::NotFloat => b"ERR timeout is not a float or out of range",
            Self::NotInteger => b"ERR timeout is not an integer or out of range",
            Self::Negative => b"ERR timeout is negative",
            Self::OutOfRange => b"ERR timeout is out of range",
        })
    }
}

impl Timeout {
    /// Returns the timeout in milliseconds (0 blocks forever), or `None` if the command does not block.
    pub fn of(self, args: &Args<'_>, now_ms: u64) -> Result<Option<u64>, CommandError> {
        match self {
            Self::First => timeout_ms(args.at(0)?, now_ms).map(Some),
            Self::Last => timeout_ms(args.at(args.len().saturating_sub(1))?, now_ms).map(Some),
            Self::Option { name, options } => {
                let named = options.given(args.all()).filter(|given| given.name == Some(name)).last();
                named.and_then(|given| given.arguments.first()).map(|ms| block_ms(ms, now_ms)).transpose()
            }
        }
    }
}

/// Parses a timeout in seconds, which may be fractional, and returns it in milliseconds; 0 blocks forever.
pub fn timeout_ms(seconds: &[u8], now_ms: u64) -> Result<u64, CommandError> {
    let number = parse_seconds(seconds).ok_or(CommandError::Timeout(TimeoutError::NotFloat))?;
    let ms = (number * 1000.0).ceil();
    if ms < 0.0 {
        return Err(CommandError::Timeout(TimeoutError::Negative));
    }
    ending_in_range(ms as u64, now_ms)
}

/// Parses a number of seconds. Redis parses a long double, so a value too large for an `f64` is accepted here
/// as infinity.
fn parse_seconds(text: &[u8]) -> Option<f64> {
    parse_f64(text).or_else(|| {
        LongDouble::parse(text)?;
        parse_f64_like_c(text).filter(|number| number.is_infinite())
    })
}

/// Returns `ms` if the deadline `now_ms + ms` fits into an `i64`, and an out-of-range error otherwise.
fn ending_in_range(ms: u64, now_ms: u64) -> Result<u64, CommandError> {
    if ms > (i64::MAX as u64).saturating_sub(now_ms) {
        return Err(CommandError::Timeout(TimeoutError::OutOfRange));
    }
    Ok(ms)
}

/// Parses a timeout given as an integer number of milliseconds; 0 blocks forever.
pub fn block_ms(ms: &[u8], now_ms: u64) -> Result<u64, CommandError> {
    let ms = parse_i64(ms).ok_or(CommandError::Timeout(TimeoutError::NotInteger))?;
    let ms = u64::try_from(ms).map_err(|_| CommandError::Timeout(TimeoutError::Negative))?;
    ending_in_range(ms, now_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::XREAD;

    const NOW_MS: u64 = 1_700_000_000_000;

    #[test]
    fn seconds_may_have_fractions() {
        let ms = |text: &str| timeout_ms(text.as_bytes(), NOW_MS).map_err(|error| error.to_string());
        assert_eq!(ms("0"), Ok(0));
        assert_eq!(ms("1.5"), Ok(1500));
        assert_eq!(ms("0.0001"), Ok(1));
        assert_eq!(ms("-1"), Err("ERR timeout is negative".into()));
        assert_eq!(ms("-0.0001"), Ok(0));
        for text in ["1e300", "1e400", "inf", "9223372036854775"] {
            assert_eq!(ms(text), Err("ERR timeout is out of range".into()), "{text}");
        }
        for text in ["-1e400", "-inf"] {
            assert_eq!(ms(text), Err("ERR timeout is negative".into()), "{text}");
        }
        assert_eq!(ms("0x10"), Ok(16_000));
        assert_eq!(ms("0x7FFFFFFFFFFFFF"), Err("ERR timeout is out of range".into()));
        for text in ["", "x", " 1", "nan", "1 ", "1e5000"] {
            assert_eq!(ms(text), Err("ERR timeout is not a float or out of range".into()), "{text:?}");
        }
    }

    #[test]
    fn the_deadline_must_fit_into_an_i64() {
        let ms = |text: &str| block_ms(text.as_bytes(), NOW_MS).map_err(|error| error.to_string());
        assert_eq!(ms("5"), Ok(5));
        let last = i64::MAX as u64 - NOW_MS;
        assert_eq!(ms(&last.to_string()), Ok(last));
        for text in [&(last + 1).to_string(), "9223372036854775807"] {
            assert_eq!(ms(text), Err("ERR timeout is out of range".into()), "{text}");
        }
        assert_eq!(ms("9223372036854775808"), Err("ERR timeout is not an integer or out of range".into()));
        assert_eq!(ms("-1"), Err("ERR timeout is negative".into()));
    }

    #[test]
    fn the_row_says_where_the_timeout_is() {
        let wait = |timeout: Timeout, words: &str| {
            let args: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
            timeout.of(&Args::new(&args), NOW_MS).unwrap()
        };
        assert_eq!(wait(Timeout::Last, "a b 2"), Some(2000));
        assert_eq!(wait(Timeout::First, "2 1 a LEFT"), Some(2000));
        let block = Timeout::Option { name: "BLOCK", options: &XREAD };
        assert_eq!(wait(block, "noack block 5 streams a 0"), Some(5));
        assert_eq!(wait(block, "block 5 block 6 streams a 0"), Some(6));
        assert_eq!(wait(block, "noack streams block 0"), None);
        assert_eq!(wait(block, "group streams block block 5 streams a 0"), Some(5));
        assert_eq!(wait(block, "group block 7 streams a 0"), None);
    }

    #[test]
    fn a_move_waits_for_its_source() {
        for (command, awaited) in
            [("blmove a b left left 0", "a"), ("brpoplpush a b 0", "a"), ("blpop a b 0", "a b")]
        {
            let words: Vec<&str> = command.split(' ').collect();
            let argv: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
            let positions = crate::resolve(&argv).unwrap().blocking_key_positions(&argv[1..]);
            let keys: Vec<&str> = positions.map(|at| words[at + 1]).collect();
            assert_eq!(keys.join(" "), awaited, "{command}");
        }
    }
}
