//! The handler of INCREX, which increments a number within bounds and sets its expiry.

use datatypes::number::{LongDouble, parse_i64};
use datatypes::{Event, Record, StringForm, Type, WriteView, event};
use resp::Reply;

use super::super::expiry::ExpiryOption;
use super::super::{Outcome, decimal, keyspace, remove, typed_entry};
use super::options::deadline_ms;
use crate::CommandError::{self, Specific};
use crate::args::is;
use crate::{Args, Cx};

/// A kind of number that INCREX computes with.
trait Number: Copy {
    const ZERO: Self;
    const MAX: Self;
    const EVENT: Event;
    const FORM: StringForm;
    /// The errors for an invalid lower and upper bound.
    const BAD_BOUNDS: [&str; 2];
    const DELTA_TOO_LARGE: &str;

    fn min() -> Self;
    fn parse(text: &[u8]) -> Option<Self>;
    fn of_stored(text: &[u8]) -> Result<Self, CommandError>;
    fn sum(self, other: Self) -> Option<Self>;
    fn difference(self, other: Self) -> Option<Self>;
    fn is_less(self, other: Self) -> bool;
    fn text(self) -> String;
    fn reply(self, cx: &Cx) -> Reply;
}

impl Number for i64 {
    const ZERO: Self = 0;
    const MAX: Self = Self::MAX;
    const EVENT: Event = Event::string("incrby");
    const FORM: StringForm = StringForm::Natural;
    const BAD_BOUNDS: [&str; 2] =
        ["ERR LBOUND is not an integer or out of range", "ERR UBOUND is not an integer or out of range"];
    const DELTA_TOO_LARGE: &str = "ERR applied increment would overflow";

    fn min() -> Self {
        Self::MIN
    }
    fn parse(text: &[u8]) -> Option<Self> {
        parse_i64(text)
    }
    fn of_stored(text: &[u8]) -> Result<Self, CommandError> {
        parse_i64(text).ok_or(CommandError::NotInteger)
    }
    fn sum(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }
    fn difference(self, other: Self) -> Option<Self> {
        self.checked_sub(other)
    }
    fn is_less(self, other: Self) -> bool {
        self < other
    }
    fn text(self) -> String {
        self.to_string()
    }
    fn reply(self, _: &Cx) -> Reply {
        Reply::Int(self)
    }
}

impl Number for LongDouble {
    const ZERO: Self = Self::ZERO;
    const MAX: Self = Self::MAX;
    const EVENT: Event = Event::string("incrbyfloat");
    const FORM: StringForm = StringForm::Text;
    const BAD_BOUNDS: [&str; 2] = ["ERR LBOUND is not a valid float", "ERR UBOUND is not a valid float"];
    const DELTA_TOO_LARGE: &str = "ERR applied increment would be Infinity";

    fn min() -> Self {
        Self::MAX.negated()
    }
    fn parse(text: &[u8]) -> Option<Self> {
        Self::parse(text)
    }
    fn of_stored(text: &[u8]) -> Result<Self, CommandError> {
        let number = Self::parse(text).ok_or(CommandError::NotFloat)?;
        if number.is_finite() { Ok(number) } else { Err(Specific("ERR value cannot be Infinity")) }
    }
    fn sum(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }
    fn difference(self, other: Self) -> Option<Self> {
        self.checked_add(other.negated())
    }
    fn is_less(self, other: Self) -> bool {
        self.is_below(other)
    }
    fn text(self) -> String {
        self.to_text()
    }
    fn reply(self, cx: &Cx) -> Reply {
        decimal(&self.to_text(), cx)
    }
}

#[derive(Clone, Copy)]
enum Increment {
    Integer(i64),
    Float(LongDouble),
}

#[derive(Default)]
struct Options<'a> {
    increment: Option<Increment>,
    /// The arguments of LBOUND and UBOUND.
    bounds: [Option<&'a [u8]>; 2],
    /// True if a result beyond a bound becomes that bound. Otherwise it changes nothing.
    saturate: bool,
    expiry: Option<ExpiryOption<'a>>,
    /// True if ENX was given, so that only a key without an expiry gets one.
    keeps_expiry: bool,
}

impl<'a> Options<'a> {
    fn parse(words: &[&'a [u8]]) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut rest = words.iter();
        while let Some(word) = rest.next() {
            let mut value = || rest.next().copied().ok_or(CommandError::Syntax);
            let bound = ["LBOUND", "UBOUND"].iter().position(|name| is(word, name));
            if is(word, "BYINT") && options.increment.is_none() {
                let amount =
                    parse_i64(value()?).ok_or(Specific("ERR Increment is not an integer or out of range"))?;
                options.increment = Some(Increment::Integer(amount));
            } else if is(word, "BYFLOAT") && options.increment.is_none() {
                let amount =
                    LongDouble::parse(value()?).ok_or(Specific("ERR Increment is not a valid float"))?;
                if !amount.is_finite() {
                    return Err(Specific("ERR BYFLOAT increment cannot be Infinity"));
                }
                options.increment = Some(Increment::Float(amount));
            } else if let Some(at) = bound.filter(|&at| options.bounds[at].is_none()) {
                options.bounds[at] = Some(value()?);
            } else if is(word, "SATURATE") && !options.saturate {
                options.saturate = true;
            } else if is(word, "ENX") && !options.keeps_expiry {
                options.keeps_expiry = true;
            } else if let Some(expiry) = ExpiryOption::parse(word, &mut rest)?
                && expiry != ExpiryOption::KeepTtl
                && options.expiry.is_none()
            {
                options.expiry = Some(expiry);
            } else {
                return Err(CommandError::Syntax);
            }
            if options.keeps_expiry && options.expiry == Some(ExpiryOption::Persist) {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }
}

/// Executes `INCREX key [BYINT n | BYFLOAT n] [LBOUND n] [UBOUND n] [SATURATE] [EX s | … | PERSIST] [ENX]`, and
/// returns the new value and the increment that was applied.
pub fn increx(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let options = Options::parse(args.from(1))?;
    match options.increment.unwrap_or(Increment::Integer(1)) {
        Increment::Integer(amount) => increment(kv, args.at(0)?, amount, &options, cx),
        Increment::Float(amount) => increment(kv, args.at(0)?, amount, &options, cx),
    }
}

fn increment<N: Number>(
    kv: &mut dyn WriteView,
    key: &[u8],
    amount: N,
    options: &Options<'_>,
    cx: &Cx,
) -> Outcome {
    let bound =
        |at: usize, open| options.bounds[at].map_or(Some(open), N::parse).ok_or(Specific(N::BAD_BOUNDS[at]));
    let low = bound(0, N::min())?;
    let high = bound(1, N::MAX)?;
    if high.is_less(low) {
        return Err(Specific("ERR LBOUND can't be greater than UBOUND"));
    }
    let deadline = match options.expiry {
        None if options.keeps_expiry => return Err(Specific("ERR ENX flag requires an expiration")),
        Some(ExpiryOption::Time(unit, amount)) => Some(deadline_ms(unit, amount, "increx", cx)?),
        _ => None,
    };
    let mut keyspace = keyspace(kv, cx);
    let entry = typed_entry(&mut keyspace, key, Type::String)?;
    let old = entry.live().map_or(Ok(N::ZERO), |record| N::of_stored(record.digits()))?;
    let new = match old.sum(amount) {
        Some(sum) if !sum.is_less(low) && !high.is_less(sum) => sum,
        _ if !options.saturate => return Ok(Reply::Array(vec![old.reply(cx), N::ZERO.reply(cx)])),
        Some(sum) if sum.is_less(low) => low,
        None if amount.is_less(N::ZERO) => low,
        _ => high,
    };
    let applied = new.difference(old).ok_or(Specific(N::DELTA_TOO_LARGE))?;
    let old_expiry = entry.live().and_then(|record| record.expiry_ms);
    let (expiry_ms, expiry_event) = match deadline.filter(|_| !options.keeps_expiry || old_expiry.is_none()) {
        Some(when) => (Some(when), Some(event::EXPIRE)),
        None if options.expiry == Some(ExpiryOption::Persist) => (None, old_expiry.map(|_| event::PERSIST)),
        None => (old_expiry, None),
    };
    if expiry_ms.is_some_and(|when| when <= cx.now_ms) {
        remove(&mut keyspace, key, entry);
    } else {
        keyspace.put(entry, &Record { form: N::FORM, expiry_ms, ..Record::string(new.text().into()) });
        std::iter::once(N::EVENT).chain(expiry_event).for_each(|event| keyspace.notify(key, event));
    }
    Ok(Reply::Array(vec![new.reply(cx), applied.reply(cx)]))
}
