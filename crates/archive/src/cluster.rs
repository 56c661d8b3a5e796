//! The archive of one cluster: writes, reads, checks and deletes its records and data.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Catalog, CopyRecord, Error, Expired, Identities, Loss, MomentId, MomentRecord, Object, Recipients,
    Settings, Store, record,
};

const MOMENTS: &str = "moments";
const COPIES: &str = "copies";
const LOSSES: &str = "losses";
const SHARED: &str = "shared";
const NO_PREVIOUS: &str = "none";
/// The zstd level. Higher ones cost CPU that clients need.
const COMPRESSION: i32 = 1;
const RECORD_BYTES_MAX: u64 = 256 << 20;
/// The most plain bytes of one object: a chunk, and the largest log entry or value.
const OBJECT_BYTES_MAX: u64 = 2 << 30;
/// The age, in milliseconds, at which data without a record counts as abandoned. A coordinator that has lost its
/// role may still write the record of younger data.
const ABANDONED_AFTER_MS: u64 = 3_600_000;

/// The kind of record that a piece of data belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Area {
    Tail,
    Copy,
    /// The objects by which nodes prove that they see the archive. They have no record.
    Probe,
}

impl Area {
    pub(crate) fn folder(self) -> &'static str {
        match self {
            Self::Tail => "tail-data",
            Self::Copy => "copy-data",
            Self::Probe => "probes",
        }
    }
}

/// The archive of one cluster.
#[derive(Clone)]
pub struct Archive {
    store: Store,
    cluster: String,
}

impl Archive {
    pub fn new(store: Store, cluster_id: &str) -> Self {
        Self { store, cluster: cluster_id.to_owned() }
    }

    pub fn cluster_id(&self) -> &str {
        &self.cluster
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.cluster)
    }

    fn moment_path(&self, id: MomentId, previous: Option<MomentId>) -> String {
        let previous = previous.map_or_else(|| NO_PREVIOUS.to_owned(), String::from);
        self.path(&format!("{MOMENTS}/{id}_{previous}"))
    }

    fn copy_path(&self, id: MomentId) -> String {
        self.path(&format!("{COPIES}/{id}"))
    }

    fn probe_path(&self, id: MomentId, node: u64) -> String {
        self.path(&format!("{}/{id}/{node}", Area::Probe.folder()))
    }

    /// Lists the moments and copies. Ignores objects with other names.
    pub fn catalog(&self) -> Result<Catalog, Error> {
        let link = |name: String| {
            let (id, previous) = name.split_once('_')?;
            let previous = if previous == NO_PREVIOUS { None } else { Some(previous.parse().ok()?) };
            Some((id.parse().ok()?, previous))
        };
        let moments = self.store.list(&self.path(MOMENTS))?.into_keys().filter_map(link).collect();
        Ok(Catalog { moments, copies: self.copies()? })
    }

    /// Lists the copies alone, which are far fewer than the moments.
    pub fn copies(&self) -> Result<BTreeSet<MomentId>, Error> {
        Ok(self.store.list(&self.path(COPIES))?.into_keys().filter_map(|id| id.parse().ok()).collect())
    }

    /// Reads the record of each copy. A record that is damaged or too new gives its error, and one that was deleted
    /// meanwhile is left out.
    pub fn copy_records(
        &self,
        catalog: &Catalog,
    ) -> Result<BTreeMap<MomentId, Result<CopyRecord, Error>>, Error> {
        let mut copies = BTreeMap::new();
        for &id in &catalog.copies {
            match self.copy(id) {
                read @ (Ok(_) | Err(Error::Damaged(_) | Error::TooNew(_))) => _ = copies.insert(id, read),
                Err(Error::Missing(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(copies)
    }

    fn loss_path(&self, loss: &Loss) -> String {
        self.path(&format!("{LOSSES}/{}", loss.name()))
    }

    /// Marks a loss, unless it is marked.
    pub fn put_loss(&self, loss: &Loss) -> Result<(), Error> {
        let path = self.loss_path(loss);
        if self.has(&path, LOSSES.as_bytes())? { Ok(()) } else { self.store.put(&path, LOSSES.into()) }
    }

    /// Lists the marks of losses.
    pub(crate) fn losses(&self) -> Result<Vec<Loss>, Error> {
        Ok(self.store.list(&self.path(LOSSES))?.keys().filter_map(|name| Loss::parse(name)).collect())
    }

    /// Stores a piece of data of the moment `id` under the name `file`.
    pub fn put(
        &self,
        (area, id): (Area, MomentId),
        file: &str,
        plain: &[u8],
        recipients: &Recipients,
    ) -> Result<Object, Error> {
        let stored = zstd::bulk::compress(plain, COMPRESSION).and_then(|packed| recipients.seal(packed));
        let stored = stored.map_err(|error| self.store.failure(&error))?;
        let object = Object {
            name: format!("{}/{id}/{file}", area.folder()),
            bytes: stored.len() as u64,
            plain_bytes: plain.len() as u64,
            sha256: record::sha256(&stored),
        };
        self.store.put(&self.path(&object.name), stored).map(|()| object)
    }

    /// Reads a piece of data and checks its hash.
    pub fn get(&self, object: &Object, identities: &Identities) -> Result<Vec<u8>, Error> {
        let path = self.path(&object.name);
        let stored = self.store.get(&path, object.bytes)?;
        if record::sha256(&stored) != object.sha256 || object.plain_bytes > OBJECT_BYTES_MAX {
            return Err(Error::Damaged(path));
        }
        let packed = identities.open(&path, stored)?;
        zstd::bulk::decompress(&packed, object.plain_bytes as usize).map_err(|_| Error::Damaged(path))
    }

    pub fn put_settings(
        &self,
        of: (Area, MomentId),
        settings: &Settings,
        recipients: &Recipients,
    ) -> Result<Object, Error> {
        self.put(
            of,
            "settings",
            &serde_json::to_vec(settings).expect("settings serialize to JSON"),
            recipients,
        )
    }

    pub fn settings(&self, object: &Object, identities: &Identities) -> Result<Settings, Error> {
        let json = self.get(object, identities)?;
        serde_json::from_slice(&json).map_err(|_| Error::Damaged(self.path(&object.name)))
    }

    /// Records a moment, provided that all its data is here.
    pub fn put_moment(&self, moment: &MomentRecord) -> Result<(), Error> {
        self.check_lengths(moment.objects())?;
        self.store.put(&self.moment_path(moment.id, moment.previous), record::encode(moment))
    }

    /// Records a copy, provided that all its data is here. The copy is then complete.
    pub fn put_copy(&self, copy: &CopyRecord) -> Result<(), Error> {
        self.check_lengths(copy.objects())?;
        self.store.put(&self.copy_path(copy.id), record::encode(copy))
    }

    /// Reads the record of a moment. [`Catalog::moments`] has its `previous`.
    pub fn moment(&self, id: MomentId, previous: Option<MomentId>) -> Result<MomentRecord, Error> {
        let path = self.moment_path(id, previous);
        let moment: MomentRecord = record::decode(&path, &self.store.get(&path, RECORD_BYTES_MAX)?)?;
        if (moment.id, moment.previous) == (id, previous) { Ok(moment) } else { Err(Error::Damaged(path)) }
    }

    pub fn copy(&self, id: MomentId) -> Result<CopyRecord, Error> {
        let path = self.copy_path(id);
        let copy: CopyRecord = record::decode(&path, &self.store.get(&path, RECORD_BYTES_MAX)?)?;
        if copy.id == id { Ok(copy) } else { Err(Error::Damaged(path)) }
    }

    /// Returns an error for each of the objects that is missing or has another length. Reads none of them.
    pub fn faults<'a>(&self, objects: impl IntoIterator<Item = &'a Object>) -> Result<Vec<Error>, Error> {
        let mut by_area = BTreeMap::<&str, Vec<&Object>>::new();
        for object in objects {
            by_area.entry(object.name.split('/').next().unwrap_or_default()).or_default().push(object);
        }
        let mut faults = Vec::new();
        for (area, objects) in by_area {
            // One listing covers them all: that of their moment, or that of the whole area.
            let parents: BTreeSet<_> =
                objects.iter().filter_map(|o| Some(o.name.rsplit_once('/')?.0)).collect();
            let folder = parents.first().copied().filter(|_| parents.len() == 1).unwrap_or(area);
            let lengths = self.store.list(&self.path(folder))?;
            for object in objects {
                match object.name.get(folder.len() + 1..).and_then(|name| lengths.get(name)) {
                    None => faults.push(Error::Missing(self.path(&object.name))),
                    Some(&bytes) if bytes != object.bytes => {
                        faults.push(Error::Damaged(self.path(&object.name)))
                    }
                    Some(_) => {}
                }
            }
        }
        Ok(faults)
    }

    /// Fails with the first of the [faults](Self::faults).
    pub fn check_lengths<'a>(&self, objects: impl IntoIterator<Item = &'a Object>) -> Result<(), Error> {
        self.faults(objects)?.into_iter().next().map_or(Ok(()), Err)
    }

    /// Writes a node's part of the probe `id`, and reads it back.
    pub fn put_probe(&self, id: MomentId, node: u64) -> Result<(), Error> {
        let path = self.probe_path(id, node);
        self.store.put(&path, id.to_string().into_bytes())?;
        if self.has_probe(id, node)? { Ok(()) } else { Err(Error::Missing(path)) }
    }

    /// Returns true if a node's part of the probe `id` can be read here.
    pub fn has_probe(&self, id: MomentId, node: u64) -> Result<bool, Error> {
        self.has(&self.probe_path(id, node), id.to_string().as_bytes())
    }

    /// Records that two nodes have seen this archive.
    pub fn mark_shared(&self) -> Result<(), Error> {
        if self.is_marked_shared()? { Ok(()) } else { self.store.put(&self.path(SHARED), SHARED.into()) }
    }

    pub fn is_marked_shared(&self) -> Result<bool, Error> {
        self.has(&self.path(SHARED), SHARED.as_bytes())
    }

    fn has(&self, path: &str, expected: &[u8]) -> Result<bool, Error> {
        match self.store.get(path, expected.len() as u64) {
            Err(Error::Missing(_) | Error::Damaged(_)) => Ok(false),
            found => Ok(found? == expected),
        }
    }

    /// Deletes the data of a probe, or of a moment or copy that has no record.
    pub fn discard(&self, (area, id): (Area, MomentId)) -> Result<(), Error> {
        self.store.delete_folder(&self.path(&format!("{}/{id}", area.folder())))
    }

    /// Deletes moments and copies of `catalog`, with their data.
    pub fn delete(&self, catalog: &Catalog, expired: &Expired) -> Result<(), Error> {
        let moments = expired.moments.iter().filter_map(|id| catalog.moments.get_key_value(id));
        self.store.delete(moments.map(|(&id, &previous)| self.moment_path(id, previous)))?;
        self.store.delete(expired.copies.iter().map(|&id| self.copy_path(id)))?;
        let losses = if expired.moments.is_empty() { Vec::new() } else { self.losses()? };
        let obsolete = losses.iter().filter(|loss| expired.moments.contains(&loss.moment));
        self.store.delete(obsolete.map(|loss| self.loss_path(loss)))?;
        expired.moments.iter().try_for_each(|&id| self.discard((Area::Tail, id)))?;
        expired.copies.iter().try_for_each(|&id| self.discard((Area::Copy, id)))
    }

    /// Deletes the data that interrupted attempts have left, as far as it is much older than the copy `newest`.
    pub fn delete_abandoned(&self, catalog: &Catalog, newest: MomentId) -> Result<(), Error> {
        for area in [Area::Tail, Area::Copy, Area::Probe] {
            let folders = self.store.folders(&self.path(area.folder()))?;
            for id in folders.iter().filter_map(|name| name.parse::<MomentId>().ok()) {
                let is_recorded = match area {
                    Area::Tail => catalog.moments.contains_key(&id),
                    Area::Copy => catalog.copies.contains(&id),
                    Area::Probe => false,
                };
                if !is_recorded && id.time_ms + ABANDONED_AFTER_MS < newest.time_ms {
                    self.discard((area, id))?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
