//! The notes of the marker with their types. Each is stored as text under the name of its field, which therefore never changes.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use commands::StreamId;
use proto::v1::{MarkerState, Witness, import_plan::Method};

use super::{
    history::{Position, Source},
    statistics::Statistics,
};

/// A value with a form as text. The empty text stands for a note that was never set.
trait Text {
    fn read(text: &str) -> Self;
    fn write(self) -> String;
}

macro_rules! forms {
    ($($type:ty: $read:expr, $write:expr;)*) => {$(
        impl Text for $type {
            fn read(text: &str) -> Self {
                let read: fn(&str) -> Self = $read;
                read(text)
            }

            fn write(self) -> String {
                let write: fn(Self) -> String = $write;
                write(self)
            }
        }
    )*};
}

forms! {
    String: str::to_owned, |text| text;
    u64: |text| text.parse().unwrap_or(0), |number| number.to_string();
    bool: |text| !text.is_empty(), |is_set| if is_set { "1" } else { "" }.to_owned();
    Vec<String>: |text| text.lines().map(str::to_owned).collect(), |lines| lines.join("\n");
    StreamId: |text| StreamId::parse(text.as_bytes(), 0).unwrap_or(StreamId::MIN), |id| id.to_string();
    Method:
        |text| if text == "scan" { Method::Scan } else { Method::Follow },
        |method| method.as_str_name().to_lowercase();
    Dirty:
        |text| if text == "all" { Dirty::All } else { Dirty::Keys(Text::read(text)) },
        |dirty| if let Dirty::Keys(count) = dirty { count.to_string() } else { "all".to_owned() };
    EarlierCopy:
        |text| match text {
            "kept" => EarlierCopy::Kept,
            "deleted" => EarlierCopy::Deleted,
            _ => EarlierCopy::None,
        },
        |earlier| match earlier {
            EarlierCopy::Kept => "kept".to_owned(),
            EarlierCopy::Deleted => "deleted".to_owned(),
            EarlierCopy::None => String::new(),
        };
    Position:
        |text| {
            let (offset, id) = text.split_once(' ').unwrap_or_default();
            Position { id: id.to_owned(), offset: Text::read(offset) }
        },
        |Position { id, offset }| format!("{offset} {id}");
    Witness:
        |text| {
            let (stamp, end) = text.split_once(' ').unwrap_or_default();
            Witness { end: Text::read(end), stamp: Text::read(stamp) }
        },
        |Witness { end, stamp }| format!("{stamp} {}", end.write());
}

impl Text for Statistics {
    fn read(text: &str) -> Self {
        let mut lines = text.lines();
        let last_reset = Text::read(lines.next().unwrap_or_default());
        let rows = lines.filter_map(|line| line.rsplit_once(' '));
        Self { calls: rows.map(|(name, calls)| (name.to_owned(), u64::read(calls))).collect(), last_reset }
    }

    fn write(self) -> String {
        let mut lines = vec![self.last_reset.to_string()];
        lines.extend(self.calls.iter().map(|(name, calls)| format!("{name} {calls}")));
        lines.join("\n")
    }
}

impl<T: Text> Text for Option<T> {
    fn read(text: &str) -> Self {
        (!text.is_empty()).then(|| T::read(text))
    }

    fn write(self) -> String {
        self.map_or_else(String::new, T::write)
    }
}

/// The keys that a way back by a client has yet to get right.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Dirty {
    Keys(u64),
    All,
}

/// The fate of the full copy that the cluster had when the present one began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum EarlierCopy {
    /// There was none, or the operator has given it up.
    None,
    /// A scan writes over it, or the files that will replace it are still arriving.
    Kept,
    Deleted,
}

macro_rules! notes {
    ($($(#[$doc:meta])* $variant:ident $field:ident: $type:ty,)*) => {
        /// The facts about an import that its commands and its proxy share.
        #[derive(Debug, Clone, PartialEq, Eq, Hash)]
        pub struct Notes {
            $($(#[$doc])* pub $field: $type,)*
            /// The origin's masters, by their names.
            pub sources: BTreeMap<String, Source>,
        }

        /// A new value for one field of [`Notes`].
        #[derive(Debug, Clone)]
        pub enum Note {
            $($variant($type),)*
            Source(String, Source),
        }

        impl Notes {
            pub(super) fn of(marker: &MarkerState) -> Self {
                Self { $($field: Text::read(text(marker, stringify!($field))),)* sources: sources(marker) }
            }

            pub fn set(&mut self, note: Note) {
                match note {
                    $(Note::$variant(value) => self.$field = value,)*
                    Note::Source(name, source) => drop(self.sources.insert(name, source)),
                }
            }
        }

        impl Note {
            fn texts(self) -> Vec<(String, String)> {
                match self {
                    $(Self::$variant(value) => vec![(stringify!($field).to_owned(), value.write())],)*
                    Self::Source(name, source) => source_texts(&name, source),
                }
            }
        }
    };
}

notes! {
    /// The origin's URL.
    Origin origin: String,
    /// The user with which the import logs in at the origin.
    User user: String,
    Method method: Method,
    /// The addresses of the origin's masters, each followed by a space.
    Masters masters: String,
    /// The slots of those masters.
    Slots slots: String,
    /// The types and commands that are left out.
    SkippedNames skipped_names: Vec<String>,
    /// The patterns of the keys that are left out.
    SkippedKeys skipped_keys: Vec<String>,
    /// The sentence that says why the import or its way back does not go on.
    Problem problem: String,
    /// True if that problem lasts until the operator acts.
    Stopped stopped: bool,

    EarlierCopy earlier_copy: EarlierCopy,
    /// The names of the function libraries that have come from the origin.
    Libraries libraries: Vec<String>,
    /// The attempt by which the import's saved files are told from those of others. Miraft 0.12 has not noted it.
    FirstAttempt first_attempt: u64,
    /// The sentence that says where the files are for which the last full copy was deleted, and how to load them.
    Saved saved: String,
    /// The keys that were copied.
    Copied copied: u64,
    /// The keys that the origin had when the full copy began.
    Expected expected: u64,
    /// The bytes that have arrived from the origin and have not taken effect.
    Behind behind: u64,
    /// The bytes of the origin's commands that have taken effect.
    Applied applied: u64,
    /// The keys and commands that were left out.
    Skipped skipped: u64,
    /// The expected length of a scan's cut-over; 0 until it has copied everything once.
    PauseMs pause_ms: u64,
    /// True if the origin reports its changes to a scan, which otherwise catches up by a new full copy.
    Notified notified: bool,
    /// The number of the last request to a scan to copy all that has changed, or to a standby to compare its keys.
    Sync sync: u64,
    /// The number of the last such request that was met.
    Synced synced: u64,

    /// The address at which the origin was told to follow the cluster.
    BackTo back_to: String,
    /// The origin's parameters that were changed for that, each as `name=earlier value`. No value is a secret.
    Parameters parameters: Vec<String>,
    /// True if the origin's configuration file may have its role as a Redis replica.
    Rewritten rewritten: bool,
    /// The replication id with which the origin has asked to follow before the import was finished.
    Caller caller: String,
    /// The replication id of the demoted origin, noted before a cut-over lets the cluster take writes.
    Finishing finishing: String,
    /// The replication id of an origin that a cut-over promotes again. The command that finds the other note stands back.
    Undoing undoing: String,
    /// The position of the origin's data, if a full copy may replace it.
    Replaceable replaceable: Option<Position>,
    /// The last offset of the journal that the origin has confirmed.
    Acknowledged acknowledged: u64,
    /// The position of the journal beyond which the origin was sent nothing. Miraft 0.12 has not noted it.
    Sent sent: Option<Position>,
    /// The number of the origin's failed commands when it began to follow.
    Failures failures: u64,
    /// The number of databases to which clients may write since the cut-over. Miraft 0.12 has not noted it.
    Databases databases: u64,
    /// True if the cluster refuses the writes that would reach skipped data. Miraft 0.13 has not made it do so.
    Spares spares: bool,
    /// The names of the function libraries that only the origin had at the cut-over.
    SparedLibraries spared_libraries: Vec<String>,
    /// The names of the functions of those libraries.
    SparedFunctions spared_functions: Vec<String>,
    /// The RDB version of a full copy to the origin; 0 if the data decides it.
    RdbVersion rdb_version: u64,
    /// The number of keys that the origin had evicted when it began to follow. Miraft 0.12 has not noted it.
    Evicted evicted: Option<u64>,

    /// The cursor of a way back by a client.
    Cursor cursor: Option<StreamId>,
    Dirty dirty: Dirty,
    /// The origin's processes to which that client has written, or the Redis replica that took over; empty if they are not known.
    Processes processes: Vec<String>,
    /// The most writing commands that those processes have executed unless another client has written too.
    Writes writes: Option<u64>,
    /// The statistics of those processes when they were last seen. Miraft 0.12 has not noted them.
    Statistics statistics: Option<Statistics>,
    /// True once a reset of those statistics was seen.
    WasReset was_reset: bool,
    /// The writing commands that other clients have sent to the origin since the cut-over.
    StrayWrites stray_writes: u64,

    /// True once the origin may have taken writes again.
    Returned returned: bool,
    /// The position of the journal at which a Redis replica took over.
    ReturnedAt returned_at: Option<Position>,

    /// The id of the cluster whose standby this one is; empty in an ordinary import.
    StandbyOf standby_of: String,
    /// The password of the user that the origin has for its standby.
    Password password: String,
    /// The authorities of the origin's certificates, in PEM.
    Authorities authorities: String,
    /// True if the origin demands a client certificate.
    NeedsCertificate needs_certificate: bool,
    /// True until the cluster has had a full copy of this origin. Any data that it has until then is its own.
    LacksOrigin lacks_origin: bool,
    /// The addresses of the origin's proxies.
    Servers servers: Vec<String>,
    /// The end of all that the standby has received. Without it, the operator has given up the standby's data.
    Witness witness: Option<Witness>,
    /// The group time before which the standby has every write that the origin had acknowledged.
    CurrentAt current_at: Option<u64>,
    /// True from the moment at which a switch stops this cluster's writes until the other cluster is seen to take them.
    HandsOver hands_over: bool,
    /// The sentence that says why the last comparison has not found the standby equal to its origin.
    Difference difference: String,
}

impl Notes {
    /// Returns the notes by which a standby finds its origin, and logs in there.
    pub fn way_to_origin(&self) -> [Note; 8] {
        [
            Note::StandbyOf(self.standby_of.clone()),
            Note::Origin(self.origin.clone()),
            Note::Servers(self.servers.clone()),
            Note::User(self.user.clone()),
            Note::Password(self.password.clone()),
            Note::Authorities(self.authorities.clone()),
            Note::NeedsCertificate(self.needs_certificate),
            Note::LacksOrigin(self.lacks_origin),
        ]
    }
}

impl Note {
    /// Returns notes in the form that a request to the marker has.
    pub fn encode(notes: impl IntoIterator<Item = Self>) -> HashMap<String, Bytes> {
        notes.into_iter().flat_map(Self::texts).map(|(name, text)| (name, text.into())).collect()
    }
}

fn text<'a>(marker: &'a MarkerState, name: &str) -> &'a str {
    marker.notes.get(name).and_then(|note| str::from_utf8(note).ok()).unwrap_or_default()
}

fn source_texts(name: &str, Source { process, position, db, written }: Source) -> Vec<(String, String)> {
    vec![
        (format!("id:{name}"), position.id),
        (format!("db:{name}"), db.to_string()),
        (format!("source:{name}"), format!("{} {} {process}", position.offset, written.write())),
    ]
}

fn sources(marker: &MarkerState) -> BTreeMap<String, Source> {
    let source = |name: &str| {
        let note = |kind: &str| text(marker, &format!("{kind}:{name}"));
        let offset = marker.positions.get(&format!("stream:{name}")).copied();
        let position = Position { id: note("id").to_owned(), offset: offset.unwrap_or(0) };
        // Miraft 0.12 moves the position without this note, which then no longer holds.
        let details = note("source").strip_prefix(&format!("{} ", position.offset));
        let (written, process) = details.and_then(|details| details.split_once(' ')).unwrap_or_default();
        let written = written.parse().ok().or(offset);
        (
            name.to_owned(),
            Source { process: process.to_owned(), position, db: Text::read(note("db")), written },
        )
    };
    marker.notes.keys().filter_map(|name| name.strip_prefix("id:")).map(source).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_note_survives_the_round_trip() {
        let position = Position { id: "ab".into(), offset: 70 };
        let source = Source { process: "p".into(), position: position.clone(), db: 3, written: Some(50) };
        let notes = [
            Note::Method(Method::Scan),
            Note::SkippedKeys(vec!["a *".into(), "b".into()]),
            Note::Stopped(true),
            Note::EarlierCopy(EarlierCopy::Deleted),
            Note::Witness(Some(Witness { end: Some(position.clone()), stamp: 9 })),
            Note::Replaceable(Some(position)),
            Note::Cursor(Some(StreamId::MAX)),
            Note::Dirty(Dirty::All),
            Note::Writes(Some(0)),
            Note::Statistics(Some(Statistics { calls: [("client|list".into(), 3)].into(), last_reset: 7 })),
            Note::Source("0".into(), source),
        ];
        let mut marker =
            MarkerState { positions: [("stream:0".into(), 70)].into(), ..MarkerState::default() };
        let mut expected = Notes::of(&marker);
        marker.notes = Note::encode(notes.clone());
        notes.into_iter().for_each(|note| expected.set(note));
        assert_eq!(Notes::of(&marker), expected);

        marker.positions.insert("stream:0".into(), 90);
        let moved = &Notes::of(&marker).sources["0"];
        assert_eq!((&*moved.process, moved.written), ("", Some(90)));
    }
}
