//! Parses the trailing options of commands whose options name keys, such as STORE of SORT.
//!
//! Key specs, ACL checks and handlers all use this parser, so the key that is checked is the key that is
//! written.

use crate::args::is;

/// The options that one command accepts.
#[derive(Debug, PartialEq, Eq)]
pub struct Options {
    /// The name of each option and the number of arguments that it takes. An unlisted option takes none.
    known: &'static [(&'static str, usize)],
    /// The options whose argument is the destination key. If several are given, the last one wins.
    targets: &'static [&'static str],
    /// The final option that takes all remaining arguments, such as STREAMS.
    last: Option<&'static str>,
}

/// One option as the client sent it, with its arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ParsedOption<'a> {
    /// The option's name, or `None` if the option is unknown.
    pub name: Option<&'static str>,
    pub arguments: &'a [&'a [u8]],
}

/// The destination key that an option such as STORE names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target<'a> {
    /// The name of the option that names the destination key.
    pub name: &'static str,
    pub key: &'a [u8],
    /// The index of the destination key among the parsed arguments.
    pub at: usize,
}

/// The options of SORT.
pub static SORT: Options = Options {
    known: &[("BY", 1), ("LIMIT", 2), ("GET", 1), ("STORE", 1), ("ASC", 0), ("DESC", 0), ("ALPHA", 0)],
    targets: &["STORE"],
    last: None,
};

/// The options of GEORADIUS and GEORADIUSBYMEMBER.
pub static GEORADIUS: Options = Options {
    known: &[("COUNT", 1), ("STORE", 1), ("STOREDIST", 1)],
    targets: &["STORE", "STOREDIST"],
    last: None,
};

/// The options of XREAD and XREADGROUP.
pub static XREAD: Options = Options {
    known: &[("COUNT", 1), ("BLOCK", 1), ("CLAIM", 1), ("GROUP", 2), ("STREAMS", 0)],
    targets: &[],
    last: Some("STREAMS"),
};

/// The options of MIGRATE.
pub static MIGRATE: Options = Options {
    known: &[("COPY", 0), ("REPLACE", 0), ("AUTH", 1), ("AUTH2", 2), ("KEYS", 0)],
    targets: &[],
    last: Some("KEYS"),
};

impl Options {
    /// Iterates over the options in `words`. Stops at an option that lacks its arguments, because the handler
    /// rejects such a command.
    pub fn given<'a>(&'static self, words: &'a [&'a [u8]]) -> impl Iterator<Item = ParsedOption<'a>> {
        self.with_indices(words).map(|(_, given)| given)
    }

    /// Returns the destination key named by the last STORE-like option in `words`.
    pub fn target<'a>(&'static self, words: &'a [&'a [u8]]) -> Option<Target<'a>> {
        let target = |(at, ParsedOption { name, arguments }): (usize, ParsedOption<'a>)| {
            let name = name.filter(|name| self.targets.contains(name))?;
            Some(Target { name, key: arguments.first()?, at })
        };
        self.with_indices(words).filter_map(target).last()
    }

    /// Returns the index of the first argument after the final option (such as STREAMS) in `words`.
    pub fn rest(&'static self, words: &[&[u8]]) -> Option<usize> {
        let last = self.last?;
        self.with_indices(words).find(|(_, given)| given.name == Some(last)).map(|(at, _)| at)
    }

    /// Returns the name of the final option that takes all remaining arguments.
    pub fn last(&self) -> Option<&'static str> {
        self.last
    }

    /// Iterates over the options in `words`, each with the index of its first argument.
    fn with_indices<'a>(
        &'static self,
        words: &'a [&'a [u8]],
    ) -> impl Iterator<Item = (usize, ParsedOption<'a>)> {
        let mut end = 0;
        std::iter::from_fn(move || {
            let word = words.get(end)?;
            let known = self.known.iter().find(|(name, _)| is(word, name));
            let (name, takes) = known.map_or((None, 0), |&(name, takes)| (Some(name), takes));
            let begin = end + 1;
            end = if name.is_some() && name == self.last { words.len() } else { begin + takes };
            Some((begin, ParsedOption { name, arguments: words.get(begin..end)? }))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(options: &'static Options, words: &str) -> Option<(&'static str, usize)> {
        let words: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
        options.target(&words).map(|target| {
            assert_eq!(words[target.at], target.key);
            (target.name, target.at)
        })
    }

    #[test]
    fn the_last_target_counts() {
        assert_eq!(target(&GEORADIUS, "STORE a STORE b"), Some(("STORE", 3)));
        assert_eq!(target(&GEORADIUS, "STORE a storedist b ASC"), Some(("STOREDIST", 3)));
        assert_eq!(target(&SORT, "STORE a STORE b"), Some(("STORE", 3)));
        assert_eq!(target(&SORT, "ASC"), None);
    }

    #[test]
    fn option_values_are_not_taken_for_options() {
        assert_eq!(target(&SORT, "STORE a BY store"), Some(("STORE", 1)));
        assert_eq!(target(&SORT, "STORE a GET store GET b"), Some(("STORE", 1)));
        assert_eq!(target(&SORT, "LIMIT store 1 STORE store"), Some(("STORE", 4)));
        assert_eq!(target(&SORT, "STORE by STORE x"), Some(("STORE", 3)));
        assert_eq!(target(&GEORADIUS, "COUNT store STORE store"), Some(("STORE", 3)));
        assert_eq!(target(&GEORADIUS, "STORE storedist STORE x"), Some(("STORE", 3)));
    }

    #[test]
    fn the_last_option_takes_all_that_is_left() {
        let rest = |options: &'static Options, words: &str| {
            let words: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
            options.rest(&words)
        };
        assert_eq!(rest(&XREAD, "GROUP streams c NOACK streams k STREAMS"), Some(5));
        assert_eq!(rest(&XREAD, "COUNT streams BLOCK 5 streams"), Some(5));
        assert_eq!(rest(&XREAD, "GROUP g streams k >"), None);
        assert_eq!(rest(&MIGRATE, "copy AUTH2 KEYS keys KEYS a keys b"), Some(5));
        assert_eq!(rest(&SORT, "STORE a"), None);
    }

    #[test]
    fn unknown_and_incomplete_options_are_skipped() {
        assert_eq!(target(&SORT, "what STORE a what"), Some(("STORE", 2)));
        assert_eq!(target(&SORT, "STORE a STORE"), Some(("STORE", 1)));
        assert_eq!(target(&SORT, "STORE a LIMIT STORE"), Some(("STORE", 1)));
        assert_eq!(target(&SORT, "STORE"), None);
    }
}
