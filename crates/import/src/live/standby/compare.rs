//! Compares all keys of a standby with those of its origin, while the origin takes writes (ADR 102).
//!
//! ```text
//! 1. the standby holds its commands back
//! 2. the origin freezes its keys at a position, and goes on
//! 3. the standby applies the commands up to that position, freezes its own keys, and goes on
//! 4. both sum up their frozen keys
//! ```
//!
//! `miraft standby switch` asks for that in the marker, and the job answers there. So no interruption of the command leaves the
//! standby held back.

use std::{convert::Infallible, time::Duration};

use anyhow::{Context as _, bail, ensure};
use prost::Message as _;
use proto::v1::{KeyDigests, StandbyRead, key_digests::Database};
use tokio::time::{Instant, sleep, timeout};

use super::feed::{Feed, freeze};
use crate::live::{
    Cluster,
    follow::LIMIT_POLL,
    link::{Link, Refused, accepted, bytes},
    machine::Note,
    master_link::MasterLink,
    sides::APPROACH,
    work::Work,
};

const POLL: Duration = Duration::from_millis(20);
/// The longest time for which the standby holds its commands back while a cluster freezes.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(12);
const WANTS_DIGESTS: [&str; 3] = ["REPLCONF", "miraft-digests", "1"];

/// Returns the refusal of a switch to a standby that differs from its origin in this way.
pub(super) fn refusal(difference: &str) -> String {
    format!(
        "the standby has {difference}, so a switch would lose data: save what only the standby has, and make a new full copy \
         with `miraft standby follow URL --replace`"
    )
}

/// Has the job of a standby compare its keys, and fails unless they are those of the origin.
pub(super) async fn check_keys(standby: &mut Cluster) -> anyhow::Result<()> {
    let first = standby.status().await?;
    // A new full copy clears the notes, but the job remembers its last answer.
    let request = first.time_ms.max(first.notes.sync.max(first.notes.synced) + 1);
    let mut worked_at = Instant::now();
    loop {
        let status = standby.status().await?;
        ensure!(status.is_standby(), "the standby has been promoted meanwhile");
        if status.notes.synced >= request {
            ensure!(status.notes.difference.is_empty(), "{}", status.notes.difference);
            return Ok(());
        }
        match status.problem() {
            Some(problem) if status.notes.stopped || worked_at.elapsed() > APPROACH => {
                bail!("the standby has not compared its keys: {problem}")
            }
            Some(_) => {}
            None => worked_at = Instant::now(),
        }
        if status.notes.sync < request
            && let Err(error) = standby.note(status.attempt, [Note::Sync(request)]).await
            && !Refused::is_replaced(&error)
        {
            return Err(error);
        }
        sleep(POLL).await;
    }
}

/// Answers the requests to compare, beside the application of the commands.
pub(super) async fn attend(work: &Work, master_link: &MasterLink) -> Infallible {
    loop {
        sleep(POLL).await;
        let request = work.progress.sync.get();
        if request <= work.progress.synced.get() {
            continue;
        }
        let found = digests(work, master_link).await;
        master_link.limit.set(u64::MAX);
        let sentence = match found {
            Ok((ours, theirs)) => difference(&ours, &theirs).as_deref().map(refusal).unwrap_or_default(),
            Err(error) => format!("the keys cannot be compared now ({error:#}): repeat the command"),
        };
        // The note is refused if another job has taken over, which may have changed the keys in between.
        let notes = [Note::Difference(sentence), Note::Synced(request)];
        if work.cluster.clone().note(work.attempt, notes).await.is_ok() {
            work.progress.synced.set(request);
        }
    }
}

/// Returns the digests of the standby and of the origin at one position. A failure may leave the commands held back.
async fn digests(work: &Work, master_link: &MasterLink) -> anyhow::Result<(KeyDigests, KeyDigests)> {
    let notes = work.standby.as_ref().context("the cluster is no standby")?.borrow().clone();
    let mut feed = Feed::new(&work.origin, &notes);
    feed.read(StandbyRead::default()).await?;
    let mut origin = work.origin.connect(feed.server()).await?;
    let mut standby = work.cluster.open().await?;
    tokio::try_join!(origin.call(&WANTS_DIGESTS), standby.call(&WANTS_DIGESTS))?;

    master_link.limit.set(0);
    let position = timeout(FREEZE_TIMEOUT, freeze(&mut origin)).await.context("the origin is too slow")??;
    master_link.limit.set(position.offset);
    let reached = || master_link.source(master_link.committed.get(), 0, None).position;
    while reached().id == position.id && reached().offset < position.offset {
        sleep(LIMIT_POLL).await;
    }
    ensure!(reached() == position, "the origin has begun a new history");
    timeout(FREEZE_TIMEOUT, freeze(&mut standby)).await.context("the standby is too slow")??;
    master_link.limit.set(u64::MAX);
    tokio::try_join!(receive(standby), receive(origin))
}

async fn receive(mut link: Link) -> anyhow::Result<KeyDigests> {
    Ok(KeyDigests::decode(bytes(&accepted(link.reply().await?)?))?)
}

/// Describes the first database in which the standby differs from the origin.
fn difference(ours: &KeyDigests, theirs: &KeyDigests) -> Option<String> {
    let of = |side: &KeyDigests, number: u32| {
        side.databases.iter().find(|it| it.number == number).copied().unwrap_or_default()
    };
    let numbers = ours.databases.iter().chain(&theirs.databases).map(|it| it.number);
    let number = numbers.filter(|&number| of(ours, number) != of(theirs, number)).min()?;
    let [Database { keys: own, .. }, Database { keys, .. }] = [ours, theirs].map(|side| of(side, number));
    Some(match own == keys {
        true => format!("other names, values or expiry times than the origin in database {number}"),
        false => format!("{own} keys in database {number}, where the origin has {keys}"),
    })
}
