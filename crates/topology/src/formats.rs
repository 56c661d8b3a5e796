//! The version of Miraft that introduced each data format (ADR 35), for messages and for the page on upgrades.

use crate::FORMAT;

/// The version that introduced each format, by the format's number.
const INTRODUCED_BY: [&str; FORMAT as usize + 1] = [UNNUMBERED, UNNUMBERED, UNNUMBERED, UNNUMBERED, "0.3.0"];

/// The version that all builds before [`FIRST_NUMBERED`] report, whichever format they read.
const UNNUMBERED: &str = "0.1.0";
const FIRST_NUMBERED: &str = "0.2.0";

/// Returns the versions that are sure to read `format`, as words for a message.
pub fn version_for(format: u32) -> String {
    match INTRODUCED_BY.get(format as usize) {
        Some(&UNNUMBERED) => format!("Miraft {FIRST_NUMBERED} or newer"),
        Some(version) => format!("Miraft {version} or newer"),
        None => format!("a newer Miraft than {}", env!("CARGO_PKG_VERSION")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The newest format of the version [`FIRST_NUMBERED`].
    const LAST_UNNUMBERED_FORMAT: usize = 3;

    fn numbers(version: &str) -> Vec<u32> {
        version.split(['.', '-']).take(3).map(|number| number.parse().unwrap()).collect()
    }

    #[test]
    fn a_new_format_needs_a_new_version() {
        let mut before = FIRST_NUMBERED;
        for (format, version) in INTRODUCED_BY.into_iter().enumerate().skip(LAST_UNNUMBERED_FORMAT + 1) {
            assert!(numbers(version) > numbers(before), "format {format} needs a version above {before}");
            before = version;
        }
        let own = env!("CARGO_PKG_VERSION");
        assert!(numbers(own) >= numbers(before), "raise the version in Cargo.toml to {before}");
    }

    #[test]
    fn the_page_on_upgrades_lists_every_format() {
        let page = include_str!("../../../docs/operating/upgrades.md");
        for (format, version) in INTRODUCED_BY.into_iter().enumerate() {
            assert!(
                page.contains(&format!("\n| {format} | {version} |")),
                "add format {format} to upgrades.md"
            );
        }
    }

    #[test]
    fn messages_name_a_version_that_is_sure_to_do() {
        assert_eq!(version_for(2), "Miraft 0.2.0 or newer");
        assert!(version_for(FORMAT + 1).starts_with("a newer Miraft than "));
    }
}
