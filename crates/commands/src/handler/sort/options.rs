//! Parses the options of SORT.

use datatypes::{number::parse_f64, slot_of};

use super::Pattern;
use crate::args::is;
use crate::error::SortError;
use crate::options::SORT;
use crate::{Args, CommandError, Reach};

#[derive(Debug)]
pub struct Options<'a> {
    /// The BY pattern that yields each element's sort weight; without it, elements are their own weights.
    pub by: Option<Pattern<'a>>,
    pub get: Vec<Pattern<'a>>,
    /// The offset and the count of the LIMIT option.
    pub limit: (i64, i64),
    pub descending: bool,
    pub alpha: bool,
    pub store: Option<&'a [u8]>,
    pub parse_weight: fn(&[u8]) -> Option<f64>,
}

impl<'a> Options<'a> {
    pub fn parse(args: &Args<'a>, may_store: bool, reach: Reach) -> Result<Self, CommandError> {
        let slot = slot_of(args.at(0)?);
        let within_reach = |text: &'a [u8], error: SortError| {
            let pattern = Pattern::parse(text);
            match reach {
                _ if pattern.stays_in(slot) => Ok(pattern),
                Reach::All => Ok(pattern),
                Reach::Slot => Err(CommandError::Sort(error)),
                Reach::Partial => Err(CommandError::SeveralGroups("sort")),
            }
        };
        let by = None;
        let get = Vec::new();
        let store = may_store.then(|| SORT.target(args.from(1))).flatten().map(|target| target.key);
        let mut options =
            Self { by, get, limit: (0, -1), descending: false, alpha: false, store, parse_weight: parse_f64 };
        let mut rest = args.from(1);
        while let [word, tail @ ..] = rest {
            rest = match tail {
                _ if is(word, "ASC") || is(word, "DESC") => {
                    options.descending = is(word, "DESC");
                    tail
                }
                _ if is(word, "ALPHA") => {
                    options.alpha = true;
                    tail
                }
                [offset, count, tail @ ..] if is(word, "LIMIT") => {
                    options.limit = (crate::args::int(offset)?, crate::args::int(count)?);
                    tail
                }
                [_, tail @ ..] if is(word, "STORE") && may_store => tail,
                [text, tail @ ..] if is(word, "BY") => {
                    // `#` stands for the element only in GET; in BY it is a constant pattern.
                    let by =
                        if *text == b"#" { Pattern::Constant } else { within_reach(text, SortError::By)? };
                    options.by = Some(by);
                    tail
                }
                [text, tail @ ..] if is(word, "GET") => {
                    options.get.push(within_reach(text, SortError::Get)?);
                    tail
                }
                _ => return Err(CommandError::Syntax),
            };
        }
        Ok(options)
    }

    /// Returns true if the BY pattern has no `*`, which tells SORT to skip sorting.
    pub fn keeps_order(&self) -> bool {
        matches!(self.by, Some(Pattern::Constant))
    }
}
