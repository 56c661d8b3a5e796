//! Exports the whole cluster at one instant as one RDB file (ADR 39).
//!
//! A [`Moment`] has the leaders of all groups freeze their state, over one stream each. This file then asks
//! them for their keys, one group after another, and joins the pieces. Nothing is stored in the proxy: a piece
//! is read from its group only when the previous one has been written. Dropping an [`Export`] closes its
//! streams, which frees the storage nodes.

mod error;

use std::{cell::Cell, time::Duration};

use commands::{
    StreamId,
    rdb_export::{Common, Frame, Needs, Survey, Wanted},
};
use daemon::env::Env;
use futures::future::try_join_all;
use moment::{GroupStream, Groups, Moment};
use proto::v1::{
    ExportNamespace, ExportPurpose, ExportSignal, ExportSlots, ExportSurvey, KeyDigests, ReplicationPosition,
    export_reply::Answer, export_request::Step,
};

use topology::{SlotSet, slot_of};

pub use self::error::ExportError;
use crate::routing::Topologies;

/// The contents and the format of an export.
#[derive(Debug, Clone)]
pub struct Request {
    pub keys: bool,
    /// The slots whose keys and namespaces the file has; `None` for all.
    pub slots: Option<SlotSet>,
    pub functions: bool,
    /// True if the file also has the keys and fields that have expired and are still stored.
    pub keeps_expired: bool,
    pub wanted: Wanted,
    /// The longest time to wait for the next piece from a group.
    pub stall_timeout: Duration,
}

/// The receiver of the bytes of a file.
pub trait Destination {
    /// Writes the next bytes, and waits until there is room for more.
    async fn write(&self, bytes: &[u8]) -> Result<(), ExportError>;
}

/// A destination that drops the bytes.
struct Nowhere;

impl Destination for Nowhere {
    async fn write(&self, _: &[u8]) -> Result<(), ExportError> {
        Ok(())
    }
}

/// A destination that passes a limited number of bytes on.
struct Counted<'a, D> {
    to: &'a D,
    left: Cell<u64>,
}

impl<D: Destination> Destination for Counted<'_, D> {
    async fn write(&self, bytes: &[u8]) -> Result<(), ExportError> {
        self.left.set(self.left.get().checked_sub(bytes.len() as u64).ok_or(ExportError::OtherLength)?);
        self.to.write(bytes).await
    }
}

/// A cluster that is frozen at one moment and ready to be written.
pub struct Export {
    request: Request,
    moment: Moment,
    common: Common,
    /// The end of the journal at the moment, if the cluster has one group and that has a journal.
    pub replication: Option<ReplicationPosition>,
    /// The id after which the change stream has exactly what the file lacks.
    pub cursor: Option<StreamId>,
}

impl Export {
    /// Freezes the cluster.
    pub async fn freeze(env: &Env, topologies: &Topologies) -> Result<Moment, ExportError> {
        let groups = || {
            let topology = topologies.newest();
            Groups::new(&topology.routes.state, &topology.leaders)
        };
        Ok(Moment::take(env, groups, ExportPurpose::ForFile).await?)
    }

    /// Chooses the RDB version for a frozen cluster. Nothing refuses an export after this.
    pub async fn begin(
        mut moment: Moment,
        cursor: Option<StreamId>,
        request: Request,
    ) -> Result<Self, ExportError> {
        for group in moment.groups.iter_mut().filter(|_| request.keeps_expired) {
            group.ask(Step::KeepExpired(ExportSignal {})).await?;
        }
        let searches = request.keys && Survey::searches(request.wanted);
        let position = Cell::new(None);
        let is_one_group = moment.groups.len() == 1;
        let surveys =
            moment.groups.iter_mut().map(async |group| match group.ask(Step::Survey(searches)).await? {
                Answer::Survey(survey) => {
                    let ExportSurvey {
                        libraries_version,
                        libraries,
                        has_field_expiry: field_expiry,
                        has_arrays: arrays,
                        has_recent_streams: recent_streams,
                        has_vector_sets: vector_sets,
                        indexes_version,
                        indexes,
                        replication,
                    } = survey;
                    position.set(replication.filter(|_| is_one_group));
                    Ok(Survey {
                        libraries_version,
                        libraries,
                        indexes_version,
                        indexes,
                        needs: Needs { field_expiry, arrays, recent_streams, vector_sets },
                    })
                }
                _ => Err(group.unexpected()),
            });
        let mut common =
            Survey::join(try_join_all(surveys).await?, request.wanted).map_err(ExportError::Unfit)?;
        common.libraries.retain(|_| request.functions);
        if !request.keys {
            common.indexes.clear();
        }
        Ok(Self { request, moment, common, replication: position.take(), cursor })
    }

    pub fn has_indexes(&self) -> bool {
        !self.common.indexes.is_empty()
    }

    /// Returns the number of the file's RDB version.
    pub fn version(&self) -> u32 {
        self.common.version as u32
    }

    /// Returns the time from asking the groups to hold their commits until all had confirmed their release.
    pub fn held(&self) -> Duration {
        self.moment.held
    }

    /// Returns the digests of the keys of a cluster with one group, for which it reads all the data.
    pub async fn digests(&mut self) -> Result<KeyDigests, ExportError> {
        let [group] = &mut self.moment.groups[..] else { return Err(ExportError::SeveralGroups) };
        match group.ask(Step::Digest(ExportSignal {})).await? {
            Answer::Digests(digests) => Ok(digests),
            _ => Err(group.unexpected().into()),
        }
    }

    /// Returns the length of the file in bytes, for which it reads all the data.
    pub async fn measure(&mut self) -> Result<u64, ExportError> {
        let counter = Counted { to: &Nowhere, left: Cell::new(u64::MAX) };
        self.write(&counter).await?;
        Ok(u64::MAX - counter.left.get())
    }

    /// Writes the file, and fails unless it has the measured `length`.
    pub async fn write_exactly(&mut self, length: u64, to: &impl Destination) -> Result<(), ExportError> {
        let counter = Counted { to, left: Cell::new(length) };
        self.write(&counter).await?;
        if counter.left.get() == 0 { Ok(()) } else { Err(ExportError::OtherLength) }
    }

    /// Writes the file.
    pub async fn write(&mut self, to: &impl Destination) -> Result<(), ExportError> {
        let (frame, start) = Frame::begin(&self.common, self.moment.time_ms, self.cursor);
        to.write(&start).await?;
        let mut file = File { frame, to, stall_timeout: self.request.stall_timeout, is_skipping: false };
        if self.request.keys {
            let version = self.version();
            let groups = &mut self.moment.groups;
            for group in groups.iter_mut() {
                group.send(self.request.slots.as_ref().map_or(Step::CopyKeys(version), |slots| {
                    Step::CopySlots(ExportSlots { version, slots: slots.to_bytes().into() })
                }));
                if file.copy(group).await?.is_some() {
                    return Err(group.unexpected().into());
                }
            }
            file.merge_namespaces(groups, version, self.request.slots.as_ref()).await?;
        }
        to.write(&file.frame.end()).await
    }
}

/// An RDB file that is being written.
struct File<'a, D> {
    frame: Frame,
    to: &'a D,
    stall_timeout: Duration,
    /// True while the fields of a namespace arrive that belongs in another node's file.
    is_skipping: bool,
}

impl<D: Destination> File<'_, D> {
    /// Copies a group's bytes to the file, up to the start of its next namespace, which is returned, or else to
    /// the end of its copy.
    async fn copy(&mut self, group: &mut GroupStream) -> Result<Option<ExportNamespace>, ExportError> {
        loop {
            match group.answer_within(self.stall_timeout).await? {
                Answer::Bytes(_) if self.is_skipping => {}
                Answer::Bytes(bytes) => self.to.write(&self.frame.pass(bytes)).await?,
                Answer::Namespace(namespace) => return Ok(Some(namespace)),
                Answer::Copied(_) => return Ok(None),
                _ => return Err(group.unexpected().into()),
            }
        }
    }

    /// Writes each namespace as one hash. All groups send their shares in the same order.
    async fn merge_namespaces(
        &mut self,
        groups: &mut [GroupStream],
        version: u32,
        slots: Option<&SlotSet>,
    ) -> Result<(), ExportError> {
        let mut next = Vec::new();
        for group in groups {
            group.send(Step::CopyNamespaces(version));
            next.push((self.copy(group).await?, group));
        }
        let place = |share: &ExportNamespace| (share.db, share.name.clone());
        while let Some(first) = next.iter().filter_map(|(share, _)| share.as_ref().map(place)).min() {
            let fields_of = |share: &Option<ExportNamespace>| {
                share.as_ref().filter(|share| place(share) == first).map(|share| share.fields)
            };
            let fields = next.iter().filter_map(|(share, _)| fields_of(share)).fold(0, u64::saturating_add);
            self.is_skipping = slots.is_some_and(|slots| !slots.contains(slot_of(&first.1)));
            if !self.is_skipping {
                self.to.write(&self.frame.namespace(first.0 as u8, &first.1, fields)).await?;
            }
            for (share, group) in next.iter_mut().filter(|(share, _)| fields_of(share).is_some()) {
                *share = self.copy(group).await?;
            }
        }
        Ok(())
    }
}
