//! Counts error replies by error code (the first word of the error text), for INFO errorstats.
//!
//! A script can begin its error with any value, so nothing but INFO gets a code that is not Miraft's own.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// The maximum number of distinct error codes to count, because scripts can invent any number of them.
const CODES_MAX: usize = 128;
/// The error codes of Miraft itself. They are counted even beyond [`CODES_MAX`], because alerts depend on them.
const OWN_CODES: &str = "ASK BUSY BUSYGROUP BUSYKEY CLUSTERDOWN CROSSSLOT DENIED ERR EXECABORT INVALIDOBJ IOERR LOADING \
    MASTERDOWN MISCONF MOVED NOAUTH NOGROUP NOMASTERLINK NOPERM NOPROTO NOSCRIPT NOSTANDBY NOTBUSY OOM OVERLOADED READONLY \
    TRYAGAIN UNBLOCKED UNKILLABLE UNKNOWN WRONGPASS WRONGTYPE";
/// The maximum length of an error code in bytes; an error with a longer first word counts as ERR.
const CODE_BYTES_MAX: usize = 32;
/// The code under which errors without a valid code are counted.
const UNNAMED: &str = "ERR";

/// Counters of the error replies sent to one worker's clients.
#[derive(Debug, Default)]
pub struct Errors(Mutex<Counts>);

/// The number of error replies, in total and for each error code.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Counts {
    pub total: u64,
    pub by_code: BTreeMap<String, u64>,
}

/// Returns `code` if it is one of Miraft's own, and ERR otherwise.
pub fn own_code(code: &[u8]) -> &'static str {
    OWN_CODES.split(' ').find(|own| own.as_bytes() == code).unwrap_or(UNNAMED)
}

impl Counts {
    /// Returns the counts by [`own_code`].
    pub fn by_own_code(&self) -> BTreeMap<String, u64> {
        let mut counts = BTreeMap::new();
        for (code, count) in &self.by_code {
            *counts.entry(own_code(code.as_bytes()).to_owned()).or_default() += count;
        }
        counts
    }
}

impl Errors {
    /// Counts one error reply; `text` excludes the leading `-`.
    pub fn count(&self, text: &[u8]) {
        self.add(text, 1);
    }

    /// Counts `number` error replies under the code with which `text` begins.
    pub fn add(&self, text: &[u8], number: u64) {
        let code = code(text);
        let mut counts = self.0.lock();
        counts.total += number;
        if let Some(count) = counts.by_code.get_mut(&*code) {
            *count += number;
        } else if counts.by_code.len() < CODES_MAX || own_code(code.as_bytes()) == code {
            counts.by_code.insert(code.into_owned(), number);
        }
    }

    pub fn reset(&self) {
        *self.0.lock() = Counts::default();
    }

    /// Adds this worker's error counts to `sum`.
    pub fn add_to(&self, sum: &mut Counts) {
        let counts = self.0.lock();
        sum.total += counts.total;
        for (code, count) in &counts.by_code {
            *sum.by_code.entry(code.clone()).or_default() += count;
        }
    }
}

/// Returns the error code of `text`, or ERR if its first word is not safe to print in a line of INFO.
fn code(text: &[u8]) -> std::borrow::Cow<'_, str> {
    let end = text.iter().take(CODE_BYTES_MAX).position(|&byte| byte == b' ');
    let Some(end) = end.filter(|&end| end > 0) else { return UNNAMED.into() };
    match std::str::from_utf8(&text[..end]) {
        Ok(word) if word.bytes().all(|byte| byte.is_ascii_graphic() && !b"#:".contains(&byte)) => word.into(),
        _ => UNNAMED.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(texts: &[&str]) -> Counts {
        let errors = Errors::default();
        texts.iter().for_each(|text| errors.count(text.as_bytes()));
        let mut counts = Counts::default();
        errors.add_to(&mut counts);
        counts
    }

    #[test]
    fn the_first_word_is_the_code() {
        let counts =
            counted(&["WRONGTYPE Operation", "ERR no", "ERR yes", "oops", " x", "a:b c", "\u{e9}\n x"]);
        let expected = [("ERR".to_owned(), 6), ("WRONGTYPE".to_owned(), 1)];
        assert_eq!((counts.total, counts.by_code), (7, BTreeMap::from(expected)));
        let long = format!("{} x", "A".repeat(CODE_BYTES_MAX));
        assert_eq!(counted(&[&long]).by_code.keys().collect::<Vec<_>>(), ["ERR"]);
    }

    #[test]
    fn codes_are_bounded_the_total_is_not() {
        let texts: Vec<String> = (0..CODES_MAX + 10).map(|n| format!("C{n} x")).collect();
        let counts = counted(&texts.iter().map(String::as_str).collect::<Vec<_>>());
        assert_eq!((counts.total as usize, counts.by_code.len()), (CODES_MAX + 10, CODES_MAX));
    }

    #[test]
    fn invented_codes_leave_room_for_those_of_miraft() {
        let own = ["CLUSTERDOWN", "UNKNOWN", "MISCONF", "OVERLOADED", "ERR"];
        let codes = (0..CODES_MAX).map(|n| format!("C{n}")).chain(own.map(String::from));
        let texts: Vec<String> = codes.map(|code| code + " x").collect();
        let counts = counted(&texts.iter().map(String::as_str).collect::<Vec<_>>());
        assert_eq!(own.map(|code| counts.by_code.get(code).copied()), [Some(1); 5]);
    }
}
