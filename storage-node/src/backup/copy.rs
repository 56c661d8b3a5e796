//! Has all groups of a moment copied to the archive and records the copy; deletes what is no longer kept.

use std::{collections::BTreeSet, sync::Arc};

use archive::{Archive, Area, Catalog, CopyRecord, Error, MomentRecord, Object};
use futures::future::try_join_all;
use moment::GroupStream;
use proto::v1::{ArchiveRequest, CopyProgress, export_reply::Answer, export_request::Step};
use topology::{BackupPolicy, BackupRequest, CopySummary};

use super::{
    Backups, Failure,
    chain::{Taken, object_of},
    target::Target,
};

/// Makes the copy that `request` asks for. The copy is complete if this succeeds.
pub async fn make_copy(
    backups: Arc<Backups>,
    mut taken: Taken,
    request: BackupRequest,
) -> Result<CopySummary, Failure> {
    let target = backups.target()?;
    let mut groups = taken.parts();
    let id = taken.id;
    let keys = groups.values().map(|part| part.keys).sum();
    backups.status.lock().copy =
        Some(CopyProgress { request: request.id, bytes: 0, keys: 0, keys_total: keys });
    let step = taken.request(&target);
    let held_us = taken.moment.held.as_micros() as u64;
    // Each stream is closed as soon as its group is done, which frees the frozen files.
    let copies = taken.moment.groups.drain(..).map(|stream| copy_group(&backups, stream, step.clone()));
    let copies = try_join_all(copies).await;
    let of = (Area::Copy, id);
    let patience = target.patience(Area::Copy);
    let settings = taken.settings.clone();
    let stored = async {
        let copies = copies?;
        let put = move |archive: &Archive, target: &Target| {
            Ok(archive.put_settings(of, &settings, &target.recipients)?)
        };
        Ok((copies, target.run(&taken.cluster_id, patience, put).await?))
    };
    let (copies, settings) = match stored.await {
        Ok(stored) => stored,
        Err(failure) => {
            target.discard(&taken.cluster_id, of).await;
            return Err(failure);
        }
    };
    let places = groups.clone();
    for (group, objects) in copies {
        groups.entry(group).and_modify(|part| part.objects = objects);
    }
    // After this point the record may exist although writing it fails, so the data must then stay.
    let record = move |archive: &Archive, target: &Target| {
        let copy =
            CopyRecord { id, name: request.name, groups, settings, recipients: target.public_keys.clone() };
        archive.put_copy(&copy)?;
        if taken.begins_chain {
            // The copy is complete even if this fails, and moments then go on from the earlier chain.
            let _ = archive.put_moment(&MomentRecord { id, previous: None, groups: places, settings: None });
        }
        let bytes = copy.objects().map(|object| object.bytes).sum();
        Ok(CopySummary { moment: id.to_string(), keys, bytes, held_us })
    };
    target.run(&taken.cluster_id, patience, record).await
}

async fn copy_group(
    backups: &Backups,
    mut stream: GroupStream,
    request: ArchiveRequest,
) -> Result<(u64, Vec<Object>), Failure> {
    stream.send(Step::ArchiveCopy(request));
    let mut objects = Vec::new();
    loop {
        match stream.answer().await? {
            Answer::Archived(object) => {
                if let Some(progress) = &mut backups.status.lock().copy {
                    progress.bytes += object.bytes;
                    progress.keys += object.keys;
                }
                objects.push(object_of(object));
            }
            Answer::Copied(_) => return Ok((stream.group().0, objects)),
            _ => return Err(stream.unexpected().into()),
        }
    }
}

/// Deletes the backups that `policy` no longer keeps, and the data that failed attempts have left.
pub fn prune(archive: &Archive, policy: Option<BackupPolicy>, now_ms: u64) -> Result<(), Failure> {
    let catalog = archive.catalog()?;
    let deleted = policy.map_or(Ok(()), |policy| delete_expired(archive, &catalog, policy, now_ms));
    let newest = catalog.copies.iter().rfind(|id| id.time_ms <= now_ms);
    Ok(deleted.and(newest.map_or(Ok(()), |&newest| archive.delete_abandoned(&catalog, newest)))?)
}

fn delete_expired(
    archive: &Archive,
    catalog: &Catalog,
    policy: BackupPolicy,
    now_ms: u64,
) -> Result<(), Error> {
    let mut named = BTreeSet::new();
    for id in catalog.expired(&policy, &named, now_ms).copies {
        match archive.copy(id) {
            Ok(copy) if copy.name.is_empty() => {}
            // A copy whose record cannot be read may have a name, so it stays.
            Ok(_) | Err(Error::Damaged(_) | Error::TooNew(_) | Error::Missing(_)) => _ = named.insert(id),
            Err(error) => return Err(error),
        }
    }
    let expired = catalog.expired(&policy, &named, now_ms);
    if !expired.copies.is_empty() {
        tracing::info!(copies = expired.copies.len(), "deleting backups that the policy no longer keeps");
    }
    archive.delete(catalog, &expired)
}
