//! The functions that an expression can call. Times are Unix times in seconds, and dates are in UTC.

use std::{fmt::Write as _, ops::RangeInclusive};

use chrono::{DateTime, Datelike as _, NaiveDate, NaiveDateTime, NaiveTime, Utc};
use datatypes::geo::{Point, distance_m};
use memchr::memmem;

use crate::{
    error::{Error, check_limit},
    text::lower,
    value::Value,
    words::parse_number,
};

/// The longest text that a function may make of shorter ones.
pub(super) const TEXT_BYTES_MAX: usize = 1 << 20;
const TIME_FORMAT: &[u8] = b"%FT%TZ";
const TIME_FORMAT_BYTES_MAX: usize = 64 << 10;

/// The code of a function. `None` stands for null.
#[derive(Debug, Clone, Copy)]
pub(super) enum Function {
    OfNumber(fn(f64) -> f64),
    OfTime(fn(DateTime<Utc>) -> Option<i64>),
    OfValues(fn(&[Value]) -> Option<Value>),
    /// The function gets its first argument, and its second as the format of a time.
    WithTimeFormat(fn(&Value, &str) -> Option<Value>),
    Format,
}

use Function::{OfNumber, OfTime, OfValues, WithTimeFormat};

/// The name, the numbers of arguments and the code of each function.
const FUNCTIONS: &[(&str, RangeInclusive<usize>, Function)] = &[
    ("exists", 1..=1, OfValues(|values| Some((!values[0].is_null()).into()))),
    ("case", 3..=3, OfValues(|values| Some(values[if values[0].is_true() { 1 } else { 2 }].clone()))),
    ("log", 1..=1, OfNumber(f64::ln)),
    ("log2", 1..=1, OfNumber(f64::log2)),
    ("abs", 1..=1, OfNumber(f64::abs)),
    ("ceil", 1..=1, OfNumber(f64::ceil)),
    ("floor", 1..=1, OfNumber(f64::floor)),
    ("exp", 1..=1, OfNumber(f64::exp)),
    ("sqrt", 1..=1, OfNumber(f64::sqrt)),
    ("to_number", 1..=1, OfNumber(|number| number)),
    ("to_str", 1..=1, OfValues(|values| values[0].printed().map(Value::Text))),
    ("upper", 1..=1, OfValues(upper)),
    ("lower", 1..=1, OfValues(|values| Some(Value::text(lower(&values[0].printed()?).into_owned())))),
    ("strlen", 1..=1, OfValues(|values| Some(Value::Number(values[0].printed()?.len() as f64)))),
    (
        "startswith",
        2..=2,
        OfValues(|values| Some(values[0].printed()?.starts_with(&values[1].printed()?).into())),
    ),
    ("contains", 2..=2, OfValues(contains)),
    ("substr", 3..=3, OfValues(substring)),
    ("split", 1..=3, OfValues(split)),
    ("format", 1..=usize::MAX, Function::Format),
    ("timefmt", 1..=2, WithTimeFormat(format_time)),
    ("parsetime", 1..=2, WithTimeFormat(parse_time)),
    ("minute", 1..=1, OfNumber(|seconds| (seconds / 60.0).floor() * 60.0)),
    ("hour", 1..=1, OfNumber(|seconds| (seconds / 3600.0).floor() * 3600.0)),
    ("day", 1..=1, OfTime(|time| Some(midnight(time.date_naive())))),
    ("month", 1..=1, OfTime(|time| time.date_naive().with_day(1).map(midnight))),
    ("year", 1..=1, OfTime(|time| Some(time.year().into()))),
    ("dayofweek", 1..=1, OfTime(|time| Some(time.weekday().num_days_from_sunday().into()))),
    ("dayofmonth", 1..=1, OfTime(|time| Some(time.day().into()))),
    ("dayofyear", 1..=1, OfTime(|time| Some(time.ordinal0().into()))),
    ("monthofyear", 1..=1, OfTime(|time| Some(time.month0().into()))),
    ("geodistance", 2..=4, OfValues(geo_distance)),
];

impl Function {
    pub fn named(name: &[u8], arguments: usize) -> Result<Self, Error> {
        match FUNCTIONS.iter().find(|(own, ..)| own.as_bytes().eq_ignore_ascii_case(name)) {
            Some((_, counts, function)) if counts.contains(&arguments) => Ok(*function),
            Some(_) => {
                Err(Error::BadArgument { option: name.into(), expected: "another number of arguments" })
            }
            None => Err(Error::Unsupported((&[b"the function ", name].concat()).into())),
        }
    }

    pub fn call(self, values: &[Value]) -> Result<Value, Error> {
        let value = match self {
            OfNumber(function) => values[0].number().map(function).map(Value::Number),
            OfTime(function) => {
                time_of(&values[0]).and_then(function).map(|number| Value::Number(number as f64))
            }
            OfValues(function) => function(values),
            WithTimeFormat(function) => {
                let format = values.get(1).map_or(Some(TIME_FORMAT.into()), Value::printed);
                let bytes = format.as_ref().map_or(0, |format| format.len());
                check_limit(bytes, TIME_FORMAT_BYTES_MAX, "bytes in a format of times: shorten it")?;
                format.and_then(|format| function(&values[0], str::from_utf8(&format).ok()?))
            }
            Self::Format => format(values)?,
        };
        if let Some(Value::Text(text)) = &value {
            check_limit(text.len(), TEXT_BYTES_MAX, "bytes in a computed text")?;
        }
        Ok(value.unwrap_or_default())
    }
}

fn upper(values: &[Value]) -> Option<Value> {
    let text = values[0].printed()?;
    Some(Value::text(
        str::from_utf8(&text).map_or_else(|_| text.to_ascii_uppercase(), |it| it.to_uppercase().into()),
    ))
}

fn contains(values: &[Value]) -> Option<Value> {
    Some(Value::Number(memmem::find_iter(&values[0].printed()?, &values[1].printed()?).count() as f64))
}

/// Returns bytes of a text. A negative offset counts from the end, and a count of -1 means the rest.
fn substring(values: &[Value]) -> Option<Value> {
    let text = values[0].printed()?;
    let length = text.len() as f64;
    let offset = values[1].number()?.trunc();
    let count = values[2].number()?.trunc();
    let start = (if offset < 0.0 { length + offset } else { offset }.min(length)) as usize;
    let end = (if count < 0.0 { length + count + 1.0 } else { start as f64 + count }.min(length)) as usize;
    Some(Value::Text(text.slice(start..end.max(start))))
}

fn split(values: &[Value]) -> Option<Value> {
    let text = values[0].printed()?;
    let set = |at: usize, default: &'static str| {
        let mut set = [false; 256];
        values
            .get(at)
            .map_or(Some(default.into()), Value::printed)?
            .iter()
            .for_each(|byte| set[usize::from(*byte)] = true);
        Some(move |byte: &u8| set[usize::from(*byte)])
    };
    let is_separator = set(1, ",")?;
    let is_stripped = set(2, " ")?;
    let stripped = text.split(is_separator).filter_map(|piece| {
        let kept = piece.iter().position(|byte| !is_stripped(byte))?
            ..=piece.iter().rposition(|byte| !is_stripped(byte))?;
        Some(Value::Text(text.slice_ref(&piece[kept])))
    });
    // A longer list is refused anyway.
    Some(Value::List(stripped.take(super::VALUES_BYTES_MAX / size_of::<Value>()).collect()))
}

/// Replaces each `%s` by the next value, and `%%` by one `%`.
fn format(values: &[Value]) -> Result<Option<Value>, Error> {
    let Some(format) = values[0].printed() else { return Ok(None) };
    let mut format = format.iter();
    let mut values = values[1..].iter();
    let mut text = Vec::new();
    while let Some(&byte) = format.next() {
        match if byte == b'%' { format.next() } else { None } {
            None | Some(b'%') => text.push(byte),
            Some(b's') => {
                let Some(value) = values.next() else { return Ok(None) };
                text.extend(value.printed().unwrap_or("(null)".into()));
                check_limit(text.len(), TEXT_BYTES_MAX, "bytes in a computed text")?;
            }
            Some(_) => return Ok(None),
        }
    }
    Ok(Some(Value::text(text)))
}

fn time_of(value: &Value) -> Option<DateTime<Utc>> {
    DateTime::from_timestamp(value.number().filter(|seconds| seconds.is_finite())? as i64, 0)
}

fn midnight(date: NaiveDate) -> i64 {
    date.and_time(NaiveTime::MIN).and_utc().timestamp()
}

fn format_time(time: &Value, format: &str) -> Option<Value> {
    let mut text = String::new();
    write!(text, "{}", time_of(time)?.format(format)).ok()?;
    Some(Value::text(text))
}

fn parse_time(text: &Value, format: &str) -> Option<Value> {
    let text = text.printed()?;
    let text = str::from_utf8(&text).ok()?;
    let seconds = DateTime::parse_from_str(text, format)
        .map(|time| time.timestamp())
        .or_else(|_| NaiveDateTime::parse_from_str(text, format).map(|time| time.and_utc().timestamp()))
        .or_else(|_| NaiveDate::parse_from_str(text, format).map(midnight));
    Some(Value::Number(seconds.ok()? as f64))
}

/// Parses a longitude and a latitude, between which stands a comma or a space.
pub fn parse_point(text: &[u8]) -> Option<Point> {
    let mut numbers =
        text.split(|byte| b", ".contains(byte)).filter(|part| !part.is_empty()).map(parse_number);
    let point = Point { longitude: numbers.next()??, latitude: numbers.next()?? };
    (numbers.next().is_none() && point.is_valid()).then_some(point)
}

/// Returns the metres between two points, each of which is one text or two numbers.
fn geo_distance(values: &[Value]) -> Option<Value> {
    let mut values = values.iter();
    let mut point = || match values.next()? {
        Value::Text(text) if let Some(point) = parse_point(text) => Some(point),
        longitude => Some(Point { longitude: longitude.number()?, latitude: values.next()?.number()? }),
    };
    Some(Value::Number((distance_m(point()?, point()?) * 100.0).round() / 100.0))
}
