//! Reads and writes points in time and spans of time in the forms that people type.

pub(super) use admin::names::time as format;
use chrono::{DateTime, FixedOffset, MappedLocalTime, NaiveDate, NaiveDateTime, NaiveTime, TimeZone};

/// The units of a span, longest first: their length in seconds, and their spellings.
const UNITS: [(u64, &[&str]); 5] = [
    (604_800, &["w", "week", "weeks"]),
    (86_400, &["d", "day", "days"]),
    (3600, &["h", "hour", "hours"]),
    (60, &["m", "min", "minute", "minutes"]),
    (1, &["s", "sec", "second", "seconds"]),
];
/// The longest span, in seconds: 100 years.
const SPAN_S_MAX: u64 = 36_500 * 86_400;
const NO_TIME: &str = "is neither the name of a copy, nor the id of a moment, nor a time such as \"2026-12-20 \
                       15:12:08\" or \"10m ago\"; `miraft backup list` shows what there is";

/// Parses a point in time into Unix milliseconds. A time without a zone is in that of `now`, and one without a
/// date is today. The error continues a sentence that begins with the text.
pub(crate) fn parse<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Result<u64, &'static str> {
    let text = text.trim().to_ascii_lowercase();
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
    let time_ms = match text.strip_suffix("ago") {
        Some(span) => now.timestamp_millis() - parse_span(span).map_err(|_| NO_TIME)?.cast_signed() * 1000,
        None if text == "now" => now.timestamp_millis(),
        // Unix seconds as LASTSAVE gives them, or milliseconds.
        None if is_number && text.len() == 10 => text.parse::<i64>().map_err(|_| NO_TIME)? * 1000,
        None if is_number && text.len() == 13 => text.parse().map_err(|_| NO_TIME)?,
        None => match split_zone(&text) {
            Some((clock, zone)) => on_clock(clock, &now.with_timezone(&zone))?,
            None => on_clock(&text, now)?,
        },
    };
    Ok(time_ms.try_into().unwrap_or(0))
}

/// Splits `Z`, `UTC` or an offset such as `+01:00` from the end of a lower-case time.
fn split_zone(text: &str) -> Option<(&str, FixedOffset)> {
    if let Some(clock) = ["z", "utc", "gmt"].iter().find_map(|zone| text.strip_suffix(zone)) {
        return Some((clock, FixedOffset::east_opt(0)?));
    }
    // The hyphens of a date come before the first colon.
    let sign = text.rfind(['+', '-']).filter(|&sign| text[..sign].contains(':'))?;
    let (clock, offset) = text.split_at(sign);
    let minutes = if offset.len() == "+01".len() { "00" } else { "" };
    let is_offset = offset.len() <= "+01:00".len();
    Some((clock, format!("{offset}{minutes}").parse().ok().filter(|_| is_offset)?))
}

/// Returns the Unix milliseconds at which a clock in the zone of `now` shows `text`.
fn on_clock<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Result<i64, &'static str> {
    let time_of = |text: &str| {
        ["%H:%M:%S%.f", "%H:%M"].iter().find_map(|form| NaiveTime::parse_from_str(text.trim(), form).ok())
    };
    let date_of = |text: &str| match text {
        "today" => Some(now.date_naive()),
        "yesterday" => now.date_naive().pred_opt(),
        _ => NaiveDate::parse_from_str(text, "%Y-%m-%d").ok().filter(|_| text.find('-') == Some(4)),
    };
    let text = text.trim();
    let (date, time) = match text.split_once(' ').or_else(|| text.split_once('t')) {
        _ if date_of(text).is_some() => (date_of(text), Some(NaiveTime::MIN)),
        Some((date, time)) => (date_of(date), time_of(time)),
        None => (Some(now.date_naive()), time_of(text)),
    };
    let shown = NaiveDateTime::new(date.ok_or(NO_TIME)?, time.ok_or(NO_TIME)?);
    match now.timezone().from_local_datetime(&shown) {
        MappedLocalTime::Single(time) => Ok(time.timestamp_millis()),
        _ => Err("is skipped or repeated by a change of the clocks; add a zone, such as +01:00 or UTC"),
    }
}

/// Parses a span of time, such as `10s`, `7d` or `1h30m`, into seconds.
pub(crate) fn parse_span(text: &str) -> Result<u64, &'static str> {
    const NO_SPAN: &str = "give a number with one of the units s, m, h, d and w, such as 10s or 7d";
    let mut rest = text.trim();
    if rest == "0" {
        return Ok(0);
    }
    let mut seconds = 0_u64;
    loop {
        let (number, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit()).ok_or(NO_SPAN)?);
        let (unit, after) = after.split_at(after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len()));
        let (length, _) = UNITS.iter().find(|(_, names)| names.contains(&unit.trim())).ok_or(NO_SPAN)?;
        seconds = seconds.saturating_add(number.parse::<u64>().map_err(|_| NO_SPAN)?.saturating_mul(*length));
        rest = after;
        if rest.is_empty() {
            return if seconds <= SPAN_S_MAX { Ok(seconds) } else { Err("give at most 36500d") };
        }
    }
}

/// Formats seconds in the longest unit, up to days, that gives a whole number: `90s`, `7d`.
pub(super) fn format_span(seconds: u64) -> String {
    let unit = UNITS[1..].iter().find(|(length, _)| seconds > 0 && seconds.is_multiple_of(*length));
    unit.map_or_else(|| "0".to_owned(), |(length, names)| format!("{}{}", seconds / length, names[0]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_local_unless_they_have_a_zone() {
        let now = DateTime::parse_from_rfc3339("2026-12-21T00:30:00+01:00").unwrap();
        for (text, utc) in [
            ("2026-12-20 15:12:08", "2026-12-20 14:12:08.000"),
            ("2026-12-20T15:12", "2026-12-20 14:12:00.000"),
            ("2026-12-20", "2026-12-19 23:00:00.000"),
            ("2026-12-20T15:12:08.5Z", "2026-12-20 15:12:08.500"),
            ("2026-12-20 15:12:08.118 UTC", "2026-12-20 15:12:08.118"),
            ("2026-12-20 15:12:08 -0500", "2026-12-20 20:12:08.000"),
            ("2026-12-20T15:12:08+05:30", "2026-12-20 09:42:08.000"),
            ("2026-12-20 15:12+02", "2026-12-20 13:12:00.000"),
            ("0:10", "2026-12-20 23:10:00.000"),
            ("23:10 utc", "2026-12-20 23:10:00.000"),
            ("yesterday 15:12", "2026-12-20 14:12:00.000"),
            ("today", "2026-12-20 23:00:00.000"),
            ("1h 30m ago", "2026-12-20 22:00:00.000"),
            ("10 minutes ago", "2026-12-20 23:20:00.000"),
            ("1798235823", "2026-12-25 21:57:03.000"),
            ("1798235823118", "2026-12-25 21:57:03.118"),
        ] {
            assert_eq!(parse(text, &now).map(format), Ok(format!("{utc} UTC")), "{text}");
        }
        for wrong in
            ["", "ago", "utc", "nightly", "26-12-20", "2026-02-30", "25:00", "15:12 CET", "1:00+é", "15"]
        {
            assert_eq!(parse(wrong, &now), Err(NO_TIME), "{wrong}");
        }
    }

    #[test]
    fn spans_need_a_unit() {
        for (text, shown) in [("0", "0"), ("90s", "90s"), ("1h30m", "90m"), ("2w", "14d"), ("24 hours", "1d")]
        {
            assert_eq!(parse_span(text).map(format_span).as_deref(), Ok(shown));
        }
        for wrong in ["", "7", "d", "-1d", "1.5h", "1M", "1d2", "99999999999999999999s", "999999w"] {
            assert!(parse_span(wrong).is_err(), "{wrong}");
        }
    }
}
