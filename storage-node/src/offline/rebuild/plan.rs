//! The records on the way to one moment, and the checks of them that need little or no data.

use std::collections::BTreeMap;

use archive::{Archive, Catalog, GroupPart, Identities, MomentId, Object, Settings};

use super::{Error, fetch_ahead};

/// A record with its data: a copy, or the tails that lead to a moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Piece {
    Copy(MomentId),
    Tail(MomentId),
}

impl Piece {
    pub fn moment(self) -> MomentId {
        let (Self::Copy(id) | Self::Tail(id)) = self;
        id
    }

    /// Returns the copy and the tails that lead to `moment`, in order.
    pub fn route(catalog: &Catalog, moment: MomentId) -> Result<Vec<Self>, Error> {
        let route = catalog.route(moment).ok_or(Error::NoRoute(moment))?;
        Ok([Self::Copy(route.copy)].into_iter().chain(route.tails.into_iter().map(Self::Tail)).collect())
    }

    /// Reads the record of this piece.
    pub fn read(self, archive: &Archive, catalog: &Catalog) -> Result<Stage, archive::Error> {
        let (groups, settings) = match self {
            Self::Copy(id) => archive.copy(id).map(|copy| (copy.groups, Some(copy.settings)))?,
            Self::Tail(id) => {
                let moment = archive.moment(id, catalog.moments.get(&id).copied().flatten())?;
                (moment.groups, moment.settings)
            }
        };
        Ok(Stage { piece: self, groups, settings })
    }
}

/// The contents of the record of a [`Piece`].
pub struct Stage {
    pub piece: Piece,
    pub groups: BTreeMap<u64, GroupPart>,
    settings: Option<Object>,
}

impl Stage {
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.groups.values().flat_map(|part| &part.objects).chain(&self.settings)
    }
}

/// Everything that is needed to rebuild the groups at one moment.
pub struct Plan {
    pub(super) archive: Archive,
    pub(super) identities: Identities,
    /// The copy, and then the tails in order.
    pub(super) stages: Vec<Stage>,
    /// The settings at the moment.
    pub settings: Settings,
}

impl Plan {
    /// Reads the records that lead to `moment`. Fails if an object is missing or has another length, or if the
    /// keys do not fit.
    pub fn new(
        archive: &Archive,
        catalog: &Catalog,
        moment: MomentId,
        identities: &Identities,
    ) -> Result<Self, Error> {
        let pieces = Piece::route(catalog, moment)?;
        let mut stages = Vec::new();
        let add = |&piece: &Piece, read: Result<Stage, archive::Error>| {
            read.map(|stage| stages.push(stage)).map_err(|error| Error::Archive(piece, error))
        };
        fetch_ahead(&pieces, |_| 0, |piece| piece.read(archive, catalog), add)?;
        let archive = archive.clone();
        let identities = identities.clone();
        let mut plan = Self { archive, identities, stages, settings: Settings::default() };
        plan.check_lengths()?;
        plan.check_keys()?;
        let newest = plan.stages.iter().rev().find_map(|stage| Some((stage.piece, stage.settings.as_ref()?)));
        let (piece, object) = newest.expect("a copy has settings");
        let settings = plan.archive.settings(object, &plan.identities);
        plan.settings = settings.map_err(|error| Error::Archive(piece, error))?;
        Ok(plan)
    }

    /// Returns the stages that lead to a group of the last one: all, or the tails since a move has made the group.
    pub(super) fn stages_of(&self, group: u64) -> &[Stage] {
        let without = self.stages.iter().rposition(|stage| !stage.groups.contains_key(&group));
        &self.stages[without.map_or(0, |at| at + 1)..]
    }

    fn check_lengths(&self) -> Result<(), Error> {
        let Err(error) = self.archive.check_lengths(self.stages.iter().flat_map(Stage::objects)) else {
            return Ok(());
        };
        let is_named = |object: &Object| matches!(&error, archive::Error::Missing(path) | archive::Error::Damaged(path) if path.ends_with(&object.name));
        let stage = self.stages.iter().find(|stage| stage.objects().any(is_named));
        Err(Error::Archive(stage.unwrap_or(self.last()).piece, error))
    }

    /// Decrypts one object of each group's copy and of its last tail, because nodes may have different recipients,
    /// and these may have changed since the copy.
    fn check_keys(&self) -> Result<(), Error> {
        let mut samples = Vec::new();
        for group in self.groups() {
            let mut ends = self
                .stages_of(group)
                .iter()
                .filter_map(|it| Some((it.piece, it.groups[&group].objects.last()?)));
            samples.extend(ends.next().into_iter().chain(ends.next_back()));
        }
        self.fetch(&samples, |_, _, _| Ok(()))
    }

    /// Checks the hashes of the settings of all moments on the way.
    pub fn check_settings(&self) -> Result<(), Error> {
        let all = self.stages.iter().filter_map(|stage| Some((stage.piece, stage.settings.as_ref()?)));
        self.fetch(&all.collect::<Vec<_>>(), |_, _, _| Ok(()))
    }

    /// Reads objects, and passes each to `consume` with its data.
    pub(super) fn fetch(
        &self,
        objects: &[(Piece, &Object)],
        mut consume: impl FnMut(Piece, &Object, Vec<u8>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        fetch_ahead(
            objects,
            |(_, object)| object.plain_bytes,
            |(_, object)| self.archive.get(object, &self.identities),
            |&(piece, object), data| {
                consume(piece, object, data.map_err(|error| Error::Archive(piece, error))?)
            },
        )
    }

    pub(super) fn last(&self) -> &Stage {
        self.stages.last().expect("a plan begins with a copy")
    }

    /// Returns the ids of the groups in the backup.
    pub fn groups(&self) -> impl Iterator<Item = u64> {
        self.last().groups.keys().copied()
    }

    /// Returns the number of stored keys at the moment, including the shards of namespaces.
    pub fn keys(&self) -> u64 {
        self.last().groups.values().map(|part| part.keys).sum()
    }

    /// Returns the bytes of a group's copy and the bytes of its tails, without compression.
    pub fn bytes_of(&self, group: u64) -> (u64, u64) {
        let bytes = |stage: &Stage| stage.groups[&group].objects.iter().map(|it| it.plain_bytes).sum::<u64>();
        let (copy, tails) = split_copy(self.stages_of(group));
        (copy.iter().map(bytes).sum(), tails.iter().map(bytes).sum())
    }

    /// Returns the number of a group's keys at the moment.
    pub fn keys_of(&self, group: u64) -> u64 {
        self.last().groups[&group].keys
    }
}

/// Splits the stages of a group into its copy, if it has one, and its tails.
pub(super) fn split_copy(stages: &[Stage]) -> (&[Stage], &[Stage]) {
    stages.split_at(stages.partition_point(|stage| matches!(stage.piece, Piece::Copy(_))))
}
