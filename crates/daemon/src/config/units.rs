//! Reads sizes and times that are written with a unit, such as `4gb` or `10s`.

/// The quantity that an option holds, in the unit of its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quantity {
    Bytes,
    /// A time, counted in units of this many microseconds.
    Time(u64),
}

/// The units of sizes. As in Redis, `k` is 1000 and `kb` is 1024.
const SIZES: &[(&[&str], u64)] = &[
    (&["b"], 1),
    (&["k"], 1_000),
    (&["kb", "ki", "kib"], 1 << 10),
    (&["m"], 1_000_000),
    (&["mb", "mi", "mib"], 1 << 20),
    (&["g"], 1_000_000_000),
    (&["gb", "gi", "gib"], 1 << 30),
    (&["t"], 1_000_000_000_000),
    (&["tb", "ti", "tib"], 1 << 40),
];
const TIMES_US: &[(&[&str], u64)] = &[
    (&["us", "µs"], 1),
    (&["ms"], 1_000),
    (&["s", "sec"], 1_000_000),
    (&["m", "min"], 60_000_000),
    (&["h"], 3_600_000_000),
    (&["d"], 86_400_000_000),
];

impl Quantity {
    pub const SECONDS: Self = Self::Time(1_000_000);

    /// Returns the quantity of the option `name`, if it has one.
    pub(super) fn of(name: &str) -> Option<Self> {
        match name.rsplit('_').next()? {
            "us" => Some(Self::Time(1)),
            "ms" => Some(Self::Time(1_000)),
            _ if name == "maxmemory" || name.split('_').any(|word| word == "bytes" || word == "rate") => {
                Some(Self::Bytes)
            }
            "s" => Some(Self::SECONDS),
            _ => None,
        }
    }

    /// Parses a number with an optional unit. Returns `None` for anything else, and for a time that is not a whole
    /// number of the option's unit.
    pub fn parse(self, text: &str) -> Option<u64> {
        let text = text.trim().to_lowercase();
        let (number, unit) =
            text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
        let (units, own) = match self {
            Self::Bytes => (SIZES, 1),
            Self::Time(own) => (TIMES_US, own),
        };
        let factor = match unit.trim_start() {
            "" => own,
            unit => units.iter().find(|(names, _)| names.contains(&unit))?.1,
        };
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits: u64 = format!("{whole}{fraction}").parse().ok()?;
        let divisor = u128::from(own) * u128::from(10u64.checked_pow(fraction.len().try_into().ok()?)?);
        let product = u128::from(digits) * u128::from(factor);
        (self == Self::Bytes || product.is_multiple_of(divisor))
            .then(|| (product / divisor).try_into().ok())?
    }

    /// Returns the advice for a value that does not parse.
    pub fn advice(self) -> &'static str {
        match self {
            Self::Bytes => "write a number of bytes, or a size such as 256mb or 4GiB",
            Self::Time(_) => {
                "write a whole number of the unit in its name, or a time such as 500ms, 10s or 5m"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_times_are_read_as_people_write_them() {
        for (name, text, expected) in [
            ("maxmemory", "4gb", Some(4 << 30)),
            ("maxmemory", "1k", Some(1000)),
            ("block_cache_bytes", "256MiB", Some(256 << 20)),
            ("block_cache_bytes", " 1.5 GB ", Some(3 << 29)),
            ("block_cache_bytes", "17", Some(17)),
            ("block_cache_bytes", "4xb", None),
            ("block_cache_bytes", "10s", None),
            ("block_cache_bytes", "-1gb", None),
            ("block_cache_bytes", "gb", None),
            ("block_cache_bytes", "99999999999tb", None),
            ("deadline_ms", "10s", Some(10_000)),
            ("deadline_ms", "0.25s", Some(250)),
            ("timeout_s", "5m", Some(300)),
            ("timeout_s", "500ms", None),
            ("slowlog_slower_us", "10ms", Some(10_000)),
        ] {
            assert_eq!(Quantity::of(name).unwrap().parse(text), expected, "{name} {text}");
        }
        assert_eq!((Quantity::of("workers"), Quantity::of("groups")), (None, None));
    }
}
