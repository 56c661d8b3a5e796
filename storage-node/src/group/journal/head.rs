//! The stored head of the journal, and the keys of its records. Numbers without a width are varints.
//!
//! ```text
//! FF 11 00                             →  clock  lost_through  history  history_byte  shift  first_byte  end_byte
//!                                         change_stream_bytes  replicas_until_ms  first  end  len previous_id
//!                                         way_back  n × (group first end)  [standby_seen_ms]
//!   way_back                           := 0 | (1 + is_for_client + 2 × is_for_cluster + 4 × databases + 1024 × has_skipped)
//!                                              n × command id  [skipped]
//! FF 11 01 group:u64be number:u64be    →  a record, or a part of one
//! FF 11 08 replication id              →  the last head of an earlier history, for the witnesses of standbys
//! ```

use std::collections::BTreeMap;

use commands::Id;
use commands::wire::{put_bytes, take_bytes};
use datatypes::{Spared, StoreError, System, WriteRules, varint};

use super::skipped::Skipped;
use crate::group::store::state::GroupState;

pub const HEAD_KEY: &[u8] = &System::Journal.key(0);
/// The bytes that are kept for replicas and for the way back.
const REPLICATION_BYTES: u64 = 1 << 30;
/// The time for which the journal is kept after the last sign of a replica.
pub(super) const REPLICAS_MS: u64 = 3_600_000;
/// The time for which it gets published messages after that sign.
const MESSAGES_MS: u64 = 60_000;
/// The time for which the journal is kept after the last sign of a standby.
pub(super) const STANDBY_MS: u64 = 7 * 24 * 3_600_000;
/// The flag of a stored way back that [`Skipped`] follows.
const HAS_SKIPPED: u64 = 1 << 10;

pub(super) fn record_key(group: u64, number: u64) -> Vec<u8> {
    [&System::Journal.key(1)[..], &group.to_be_bytes(), &number.to_be_bytes()].concat()
}

/// The range of the keys of earlier heads.
pub(super) const EARLIER_HEADS: [[u8; 3]; 2] = [System::Journal.key(8), System::Journal.key(9)];

pub(super) fn earlier_head_key(replication_id: &str) -> Vec<u8> {
    [&EARLIER_HEADS[0][..], replication_id.as_bytes()].concat()
}

/// The numbers of the stored records of one group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Track {
    pub first: u64,
    pub end: u64,
}

/// The server to which the way back leads.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WayBack {
    pub(super) is_for_client: bool,
    pub(super) is_for_cluster: bool,
    /// The number of its databases; 0 if that is not known. A leader of Miraft 0.12 ignores these bits, and drops them.
    pub(super) databases: u8,
    /// The ids of the commands that it lacks, ascending.
    pub(super) lacking: Vec<u16>,
    /// The data that only this server has.
    pub(super) skipped: Option<Skipped>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Head {
    /// The last stamp that a record has, or that was promised to a reader.
    pub clock: u64,
    /// The last stamp whose changes may be missing.
    pub lost_through: u64,
    /// The number from which the replication id is made, and the byte from which on that id holds.
    pub(super) history: u64,
    pub(super) history_byte: u64,
    /// The difference between a replication offset and the number of its byte.
    pub(super) shift: u64,
    /// The origin's replication id, which also holds at `history_byte`; empty if there is none.
    pub(super) previous_id: String,
    /// The bounds of the group's own records, in the bytes that it has ever written.
    pub(super) first_byte: u64,
    pub(super) end_byte: u64,
    pub change_stream_bytes: u64,
    pub(super) replicas_until_ms: u64,
    /// The time of the last sign of a standby; 0 if the journal is kept for none.
    pub(super) standby_seen_ms: u64,
    pub(super) way_back: Option<WayBack>,
    pub(super) own: Track,
    /// The records of groups that were merged into this one.
    pub(super) inherited: BTreeMap<u64, Track>,
}

impl Head {
    /// Returns true if commands are recorded, and refused, in the same way under both heads.
    pub fn has_same_rules(&self, other: &Self) -> bool {
        (self.rules(false), &self.way_back) == (other.rules(false), &other.way_back)
    }

    pub fn applied(state: &GroupState) -> Result<Self, StoreError> {
        Self::of(state.get(HEAD_KEY).map_err(|error| StoreError::Engine(Box::new(error)))?.as_deref())
    }

    /// Decodes the stored head. A group that has never had a journal has none.
    pub fn of(stored: Option<&[u8]>) -> Result<Self, StoreError> {
        stored.map_or(Some(Self::default()), Self::decode).ok_or(StoreError::Corrupt("head of the journal"))
    }

    #[inline]
    pub fn is_on(&self) -> bool {
        self.change_stream_bytes > 0 || self.is_replicated()
    }

    #[inline]
    fn is_replicated(&self) -> bool {
        self.replicas_until_ms > 0 || self.standby_seen_ms > 0 || self.way_back.is_some()
    }

    /// Returns true if no reader but a standby could need the journal.
    pub fn is_only_for_standbys(&self) -> bool {
        self.change_stream_bytes == 0 && self.replicas_until_ms == 0 && self.way_back.is_none()
    }

    /// Returns true if a replica has lately shown that it follows.
    #[inline]
    pub fn is_followed(&self, time_ms: u64) -> bool {
        self.replicas_until_ms > time_ms + REPLICAS_MS - MESSAGES_MS
    }

    pub(super) fn bytes_max(&self) -> u64 {
        self.change_stream_bytes.max(if self.is_replicated() { REPLICATION_BYTES } else { 0 })
    }

    #[inline]
    pub fn rules(&self, is_read_only: bool) -> WriteRules {
        let (is_for_client, is_for_cluster) =
            self.way_back.as_ref().map_or((false, false), |it| (it.is_for_client, it.is_for_cluster));
        WriteRules {
            is_read_only,
            is_fenced: false,
            has_journal: self.is_on(),
            is_for_client,
            is_for_cluster,
            databases: self.way_back.as_ref().map_or(0, |it| it.databases),
            has_reserved_keys: false,
        }
    }

    pub fn has_way_back(&self) -> bool {
        self.way_back.is_some()
    }

    /// Returns true if the server at the end of the way back lacks the command.
    pub fn refuses(&self, id: u16) -> bool {
        // No server has DROPINDEXES. A list without it comes from a build that has not asked for the newer commands.
        let lacks = |way_back: &WayBack, id: u16| way_back.lacking.binary_search(&id).is_ok();
        let is_newer = id > Id::ClientAcrossGroups as u16;
        self.way_back
            .as_ref()
            .is_some_and(|it| lacks(it, id) || is_newer && !lacks(it, Id::DropIndexes as u16))
    }

    /// Returns true if only the server at the end of the way back has this data.
    #[inline]
    pub fn spares(&self, data: Spared<'_>) -> bool {
        self.way_back.as_ref().and_then(|it| it.skipped.as_ref()).is_some_and(|it| it.contains(data))
    }

    /// Changes the replication id, so that replicas begin with a new copy.
    pub fn begin_history(&mut self) {
        self.history = datatypes::Random::new(self.history ^ self.clock).next_u64();
        (self.history_byte, self.previous_id) = (self.end_byte, String::new());
    }

    fn numbers(&mut self) -> [&mut u64; 11] {
        let Self { clock, lost_through, history, history_byte, shift, first_byte, end_byte, own, .. } = self;
        let bytes = &mut self.change_stream_bytes;
        let until_ms = &mut self.replicas_until_ms;
        [
            clock,
            lost_through,
            history,
            history_byte,
            shift,
            first_byte,
            end_byte,
            bytes,
            until_ms,
            &mut own.first,
            &mut own.end,
        ]
    }

    pub(super) fn encode(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        self.numbers().into_iter().for_each(|number| varint::put(&mut out, *number));
        put_bytes(&mut out, self.previous_id.as_bytes());
        let flags = self.way_back.as_ref().map_or(0, |it| {
            let kind = u64::from(it.is_for_client) + 2 * u64::from(it.is_for_cluster);
            1 + kind + 4 * u64::from(it.databases) + HAS_SKIPPED * u64::from(it.skipped.is_some())
        });
        varint::put(&mut out, flags);
        if let Some(WayBack { lacking, skipped, .. }) = &self.way_back {
            varint::put(&mut out, lacking.len() as u64);
            lacking.iter().for_each(|&id| varint::put(&mut out, id.into()));
            if let Some(skipped) = skipped {
                skipped.encode(&mut out);
            }
        }
        let put = |number: u64| varint::put(&mut out, number);
        let tracks = self.inherited.iter().flat_map(|(&group, track)| [group, track.first, track.end]);
        tracks.chain(Some(self.standby_seen_ms).filter(|&ms| ms > 0)).for_each(put);
        out
    }

    fn decode(mut rest: &[u8]) -> Option<Self> {
        let mut head = Self::default();
        head.numbers()
            .into_iter()
            .try_for_each(|number| varint::take(&mut rest).map(|taken| *number = taken))?;
        head.previous_id = String::from_utf8(take_bytes(&mut rest).ok()?.to_vec()).ok()?;
        let mut take = || varint::take(&mut rest);
        if let Some(flags) = take()?.checked_sub(1) {
            let lacking = (0..take()?).map(|_| take()?.try_into().ok()).collect::<Option<_>>()?;
            let skipped = if flags & HAS_SKIPPED != 0 { Some(Skipped::decode(&mut rest)?) } else { None };
            head.way_back = Some(WayBack {
                is_for_client: flags & 1 != 0,
                is_for_cluster: flags & 2 != 0,
                databases: (flags >> 2) as u8,
                lacking,
                skipped,
            });
        }
        let mut take = || varint::take(&mut rest);
        while let Some(number) = take() {
            match take() {
                Some(first) => drop(head.inherited.insert(number, Track { first, end: take()? })),
                None => head.standby_seen_ms = number,
            }
        }
        Some(head)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_survives_the_round_trip() {
        let way_back = Some(WayBack {
            is_for_client: false,
            is_for_cluster: true,
            databases: 100,
            lacking: vec![7, 300],
            skipped: Some(Skipped {
                has_indexes: true,
                patterns: vec![b"a*".to_vec(), Vec::new()],
                keys: vec![(3, b"b".to_vec())],
            }),
        });
        let inherited = [(9, Track { first: 3, end: 5 })].into();
        let mut head = Head { previous_id: "ab".into(), way_back, inherited, ..Head::default() };
        head.numbers().into_iter().zip(1..).for_each(|(number, value)| *number = u64::MAX / value);
        for standby_seen_ms in [0, 77] {
            head.standby_seen_ms = standby_seen_ms;
            assert_eq!(Head::decode(&head.encode()).as_ref(), Some(&head));
        }
    }
}
