//! The data formats (ADR 35): what each allows, and the version of Miraft that introduced it.

use serde::{Deserialize, Serialize};

/// The number of the newest format that this build reads and writes, for the cluster state, its commands and the
/// storage nodes' logs.
pub const FORMAT: u32 = 14;

/// The oldest format in which a cluster serves clients, and which every process must read. A stored cluster of an older
/// format is raised first.
pub const OLDEST_FORMAT: u32 = 13;

/// A data format, by its number. A cluster writes the newest one that all its processes can read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Format(pub u32);

impl Format {
    pub const NEWEST: Self = Self(FORMAT);

    /// Returns true if a cluster of this format may store and send what the feature needs.
    pub const fn allows(self, feature: Feature) -> bool {
        self.0 >= feature.format().0
    }
}

/// A feature that the processes of earlier formats cannot read.
///
/// Those up to [`OLDEST_FORMAT`] are listed only if stored logs or values differ by them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Proxies are announced for slots, whichever groups store them.
    AnnouncedSlots,
    /// Log entries name the slots whose key counts they change.
    CountsBySlot,
    /// Meta recognises outdated directories, drains storage nodes and tracks departing replicas.
    StoreLifeCycle,
    /// A log entry may set group time back.
    SettingTime,
    /// The checksum of meta's checkpoint covers its format.
    CheckedHeader,
    Backups,
    /// Log entries carry the sizes of slots.
    SlotSizes,
    /// Long strings and JSON documents are stored in parts.
    ValueParts,
    /// A renamed value may keep its parts in another slot or database than its head record.
    DisplacedParts,
    /// Slots move between groups, and commands name the slots that they cover.
    Moves,
    /// Replicas are compared, and damaged ones are rebuilt.
    Integrity,
    /// A small collection may have long elements.
    LongElements,
    /// Large sorted sets are stored in pages.
    SortedPages,
    /// Groups lend each other keys, and batches mark the runs of their commands.
    Loans,
    /// The cluster state says from which format it was upgraded.
    UpgradedFrom,
    /// Slots may be announced near their keys.
    Spread,
    /// RocksDB has long keys under their digests.
    DigestedKeys,
    /// An origin remembers its standbys, and a promoted cluster its earlier origin.
    RememberedStandbys,
    /// A standby stores exactly the keys of its origin, and the two can be compared.
    ComparedStandbys,
    /// A cluster refuses commands that would harm keys which only the origin of a way back has.
    SkippedKeys,
    /// Proxies tell each other which clients have read the slots, and a script may be refused a part of the keys.
    ReadSlots,
    /// The cluster state has the format in which the cluster was created.
    CreatedIn,
    /// A long command cuts its batch and runs as a job, whose records the next leader finishes or deletes.
    Jobs,
    /// A leader raises barriers, with which a read sees all groups at one instant.
    Instants,
    /// A large hash or set may have many elements in one part.
    Packs,
}

impl Feature {
    /// Returns the first format that allows the feature.
    pub const fn format(self) -> Format {
        Format(match self {
            Self::AnnouncedSlots | Self::CountsBySlot => 1,
            Self::StoreLifeCycle | Self::SettingTime | Self::CheckedHeader => 2,
            Self::Backups => 3,
            Self::SlotSizes => 4,
            Self::ValueParts | Self::DisplacedParts => 5,
            Self::Moves => 6,
            Self::Integrity => 8,
            Self::LongElements | Self::SortedPages => 10,
            Self::Loans => 11,
            Self::UpgradedFrom | Self::Spread | Self::DigestedKeys => 13,
            Self::RememberedStandbys
            | Self::ComparedStandbys
            | Self::ReadSlots
            | Self::SkippedKeys
            | Self::CreatedIn
            | Self::Jobs
            | Self::Instants
            | Self::Packs => 14,
        })
    }
}

/// The version that introduced each format, by the format's number.
const INTRODUCED_BY: [&str; FORMAT as usize + 1] = [
    UNNUMBERED, UNNUMBERED, UNNUMBERED, UNNUMBERED, "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.8.0", "0.9.0",
    "0.10.0", "0.11.0", "0.12.0", "0.13.0", "0.14.0",
];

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

/// Returns the steps that bring a cluster to [`OLDEST_FORMAT`], as words for a message.
pub fn way_to_oldest_format() -> String {
    let oldest = INTRODUCED_BY[OLDEST_FORMAT as usize];
    format!(
        "upgrade every process to Miraft {oldest} first, or stop them all and start them with this version"
    )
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
        let page = test_kit::repository_text("docs/operating/upgrades.md");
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
