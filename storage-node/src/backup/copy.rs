//! Has all groups of a moment copied to the archive and records the copy; deletes what is no longer kept.

use std::{collections::BTreeSet, sync::Arc};

use archive::{Archive, Area, CopyRecord, MomentId, Object};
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
    let (target, mut groups, id) = (backups.target()?, taken.parts(), taken.id);
    let keys = groups.values().map(|part| part.keys).sum();
    backups.status.lock().copy =
        Some(CopyProgress { request: request.id, bytes: 0, keys: 0, keys_total: keys });
    let (step, held_us) = (taken.request(&target), taken.moment.held.as_micros() as u64);
    // Each stream is closed as soon as its group is done, which frees the frozen files.
    let copies = taken.moment.groups.drain(..).map(|stream| copy_group(&backups, stream, step.clone()));
    let copies = try_join_all(copies).await;
    let record = move |archive: &Archive, target: &Target| {
        let stored = copies.and_then(|copies| {
            for (group, objects) in copies {
                groups.entry(group).and_modify(|part| part.objects = objects);
            }
            Ok(archive.put_settings((Area::Copy, id), &taken.settings, &target.recipients)?)
        });
        // After this point the record may exist although writing it fails, so the data must then stay.
        let settings = stored.inspect_err(|_| _ = archive.discard((Area::Copy, id)))?;
        let copy =
            CopyRecord { id, name: request.name, groups, settings, recipients: target.public_keys.clone() };
        archive.put_copy(&copy)?;
        let bytes = copy.objects().map(|object| object.bytes).sum();
        Ok(CopySummary { moment: id.to_string(), keys, bytes, held_us })
    };
    target.run(&taken.cluster_id, record).await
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

/// Deletes the data that failed attempts have left, and the backups that `policy` no longer keeps.
pub fn tidy(archive: &Archive, policy: Option<BackupPolicy>, now_ms: u64) -> Result<(), Failure> {
    let catalog = archive.catalog()?;
    if let Some(&newest) = catalog.copies.iter().rfind(|id| id.time_ms <= now_ms) {
        archive.delete_abandoned(&catalog, newest)?;
    }
    let Some(policy) = policy else { return Ok(()) };
    // A copy whose record cannot be read may have a name, so it stays.
    let may_be_named = |id: &MomentId| !archive.copy(*id).is_ok_and(|copy| copy.name.is_empty());
    let named = catalog.expired(&policy, &BTreeSet::new(), now_ms).copies.into_iter().filter(may_be_named);
    let expired = catalog.expired(&policy, &named.collect(), now_ms);
    if !expired.copies.is_empty() {
        tracing::info!(copies = expired.copies.len(), "deleting backups that the policy no longer keeps");
    }
    Ok(archive.delete(&catalog, &expired)?)
}
