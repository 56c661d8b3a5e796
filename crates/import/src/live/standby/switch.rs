//! Hands the writes from the origin to its standby, and makes the origin the standby. It may be repeated after an interruption.
//!
//! ```text
//! 0. the settings, indexes and keys are compared          the origin still takes writes
//! 1. the origin is fenced, and its job is held back       it may be given its writes back
//! 2. the standby reaches the end of the origin's journal, and has as many keys
//! 3. the origin gets its place in the standby's journal   from here on, only the standby may take writes
//! 4. the standby takes writes
//! ```

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use daemon::env::Env;
use proto::v1::{
    ImportPhase::{ImportFollowing, NoImport},
    ImportReport, MarkerRequest, Region, StandbyRead,
    marker_request::Step,
    region::Relation,
};
use tokio::time::{Instant, sleep};

use super::{Route, attach::show_same_users, compare, promote::end, settings};
use crate::{
    live::{
        Cluster, Phase, Status, cluster::RETRY_PAUSE, indexes, job::next_attempt, libraries, link::Refused,
        machine::Note, sides::APPROACH,
    },
    printable,
};

/// The time for which the standby may catch up while neither cluster takes writes.
const PAUSE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(5);
/// The time for which a cluster that takes the writes waits for a sign of its standby, which may be changing its proxy.
const CONTACT: Duration = Duration::from_secs(10);
const UNCHANGED: &str = "this command has switched nothing";
const NO_ORIGIN: &str = "a switch needs the origin, so use `miraft standby promote` if that is lost";
const UNDECIDED: &str = "neither cluster may take writes now, until you repeat `miraft standby switch`";

/// Returns the time for which neither cluster took writes. The origin reaches the standby by the route `back`.
pub async fn switch(
    env: &Env,
    standby: &mut Cluster,
    origin: &mut Cluster,
    back: Route,
) -> anyhow::Result<Duration> {
    let status = standby.status().await?;
    let own = standby.describe(back.read()).await?;
    let mut theirs = origin.status().await.context(NO_ORIGIN)?;
    let mut began = Instant::now();
    if theirs.phase() == Phase::None {
        let notes = back.notes(&own, status.notes.user.clone(), status.notes.password.clone())?;
        let prepare = async {
            check_unfenced(origin, &own.cluster_id).await?;
            await_earlier_origins(standby, origin).await?;
            settings::check_clock(standby, origin).await?;
            catch_up(standby, origin, APPROACH).await?;
            origin.probe(&notes).await.context("the origin could not follow the standby (see --back-to)")
        };
        prepare.await.context(UNCHANGED)?;
        indexes::await_built(standby, "switch").await?;
        compare::check_keys(standby).await.context(UNCHANGED)?;
        catch_up_with_indexes(standby, origin).await.context(UNCHANGED)?;
        // The comparison may have taken long.
        check_unfenced(origin, &own.cluster_id).await.context(UNCHANGED)?;
        began = Instant::now();
        let attempt = next_attempt(env, &theirs);
        let held =
            [Note::HandsOver(true), Note::Stopped(true), Note::Problem(ImportReport::IN_SWITCH.to_owned())];
        let begun = [Note::FirstAttempt(attempt), Note::CurrentAt(Some(theirs.time_ms))];
        let notes = notes.way_to_origin().into_iter().chain(held).chain(begun);
        theirs = origin.mark(request(attempt, Step::Fence(true), notes)).await.map_err(undecided)?;
    }
    ensure!(
        !status.notes.hands_over || !standby.status().await?.notes.hands_over,
        "this cluster has begun to hand its writes to {0}: repeat `miraft standby switch` with that cluster in --to",
        status.notes.origin
    );
    ensure!(
        theirs.notes.hands_over && theirs.notes.standby_of == own.cluster_id,
        "the origin has an import or follows a third cluster: see `miraft import status` there"
    );
    if theirs.notes.witness.is_none() {
        hand_over(standby, origin, &theirs).await?;
    }
    if let Err(error) = end(standby, &status).await {
        // Another command may have ended the same switch.
        ensure!(standby.status().await.is_ok_and(|now| now.phase() == Phase::None), undecided(error));
    }
    Ok(began.elapsed())
}

/// Fails unless a cluster that takes the writes has a standby that follows it now, which is the `other` one if that is named.
pub async fn confirm_switched(cluster: &mut Cluster, other: Option<Cluster>) -> anyhow::Result<()> {
    const UNFOLLOWED: &str = "this command has switched nothing, because the cluster is no standby, and the other one does \
        not follow it; if that one was promoted, it has writes that this one lacks: see `miraft standby status` there, and \
        make this cluster its standby with `miraft standby follow URL --replace`";
    if let Some(mut other) = other {
        let own = cluster.describe(StandbyRead::default()).await?;
        ensure!(other.status().await?.notes.standby_of == own.cluster_id, UNFOLLOWED);
    }
    let since = Instant::now();
    loop {
        let waited = since.elapsed();
        let page = cluster.describe(StandbyRead::default()).await?;
        ensure!(!page.has_given_up_writes(), UNFOLLOWED);
        ensure!(
            !page.phase().is_read_only(),
            "{UNCHANGED}, because the cluster has an import: see `miraft import status`"
        );
        let unread_ms = page.proof.as_ref().and_then(|proof| proof.unread_ms);
        if unread_ms.is_some_and(|ms| Duration::from_millis(ms) < waited) {
            return Ok(());
        }
        ensure!(waited < CONTACT, UNFOLLOWED);
        sleep(RETRY_PAUSE).await;
    }
}

/// Fails if the origin has lost the writes to a third cluster, so that it has none to hand over.
async fn check_unfenced(origin: &mut Cluster, standby_id: &str) -> anyhow::Result<()> {
    let regions = origin.regions().await?;
    match regions.iter().find(|it| it.relation() == Relation::Successor && it.cluster_id != standby_id) {
        None => Ok(()),
        Some(third) => bail!(
            "the origin's other standby {0} has been promoted, and takes the writes: follow that one with \
             `miraft standby follow {0} --replace`",
            third.url()
        ),
    }
}

/// Waits until the standby knows all clusters that the origin keeps fenced, because afterwards it decides which they are.
async fn await_earlier_origins(standby: &mut Cluster, origin: &mut Cluster) -> anyhow::Result<()> {
    let deadline = Instant::now() + CONTACT;
    loop {
        let (own, mut unknown) = tokio::try_join!(standby.regions(), origin.regions())?;
        let is_known =
            |id: &str| own.iter().any(|it| it.cluster_id == id && it.relation().is_earlier_origin());
        unknown.retain(|it| it.relation().is_earlier_origin() && !is_known(&it.cluster_id));
        let Some(url) = unknown.first().map(Region::url) else { return Ok(()) };
        ensure!(
            Instant::now() < deadline,
            "the standby has not heard yet that {url} must stay fenced: see `miraft standby status` at both clusters"
        );
        sleep(RETRY_PAUSE).await;
    }
}

/// Adds to the error of a step what is known about the side that takes writes.
fn undecided(error: anyhow::Error) -> anyhow::Error {
    match Refused::is_replaced(&error) {
        true => anyhow!(
            "another command is switching, or has switched: see `miraft standby status` at both clusters"
        ),
        false => error.context(UNDECIDED),
    }
}

fn request(attempt: u64, step: Step, notes: impl IntoIterator<Item = Note>) -> MarkerRequest {
    MarkerRequest { attempt, step: Some(step), notes: Note::encode(notes), ..MarkerRequest::default() }
}

/// Makes the `fenced` origin follow the standby once both are equal. If they do not become so, the origin takes writes again.
async fn hand_over(standby: &mut Cluster, origin: &mut Cluster, fenced: &Status) -> anyhow::Result<()> {
    let level = async {
        let own = catch_up(standby, origin, PAUSE).await?.keys;
        let keys = fenced.keys;
        ensure!(own == keys, compare::refusal(&format!("{own} keys, where the origin has {keys}")));
        let page = standby.describe(StandbyRead { follows: true, ..StandbyRead::default() }).await?;
        ensure!(page.phase() == ImportFollowing, "the standby has been promoted meanwhile");
        page.reached().cloned().context("the standby keeps no journal")
    };
    // Both outcomes need the attempt of the fence, so that two commands cannot each take one.
    match level.await {
        Ok(witness) => {
            let notes = [
                Note::Witness(Some(witness)),
                Note::CurrentAt(Some(fenced.time_ms)),
                Note::Stopped(false),
                Note::Problem(String::new()),
            ];
            let claimed = origin.mark(request(fenced.attempt + 1, Step::Claim(true), notes)).await;
            let claimed = match claimed {
                Ok(claimed) => claimed,
                // The reply may be lost, after which a proxy of the origin has taken over.
                Err(_) => origin.status().await.context(UNDECIDED)?,
            };
            let is_done =
                claimed.notes.first_attempt == fenced.notes.first_attempt && claimed.notes.witness.is_some();
            ensure!(is_done, "the switch has not taken place: see `miraft standby status` at both clusters");
            Ok(())
        }
        Err(error) => {
            origin.change_phase(fenced.attempt, ImportFollowing, NoImport).await.map_err(undecided)?;
            Err(error.context(UNCHANGED))
        }
    }
}

/// Lets the standby catch up, and fails unless it then has the origin's search indexes.
async fn catch_up_with_indexes(standby: &mut Cluster, origin: &mut Cluster) -> anyhow::Result<()> {
    let deadline = Instant::now() + APPROACH;
    let mut theirs = indexes::definitions(origin).await?;
    loop {
        catch_up(standby, origin, APPROACH).await?;
        let own = indexes::definitions(standby).await?;
        let Some(name) = own.keys().chain(theirs.keys()).find(|name| own.get(*name) != theirs.get(*name))
        else {
            return Ok(());
        };
        let name = printable(name);
        // A difference proves nothing if the origin has changed an index meanwhile.
        let earlier = std::mem::replace(&mut theirs, indexes::definitions(origin).await?);
        ensure!(
            earlier != theirs,
            compare::refusal(&format!("other search indexes than the origin, such as {name}"))
        );
        ensure!(Instant::now() < deadline, "the origin keeps changing its indexes: repeat the command later");
    }
}

/// Waits until the standby has all writes that the origin has now, and the same users and functions. Returns its state
/// then. Fails if its settings could lose keys.
async fn catch_up(standby: &mut Cluster, origin: &mut Cluster, patience: Duration) -> anyhow::Result<Status> {
    let deadline = Instant::now() + patience;
    let end = origin.describe(StandbyRead::default()).await?.end.unwrap_or_default();
    let mut other = origin.clone();
    loop {
        let is_late = Instant::now() >= deadline;
        let status = standby.status().await?;
        ensure!(status.is_standby(), "the standby has been promoted meanwhile");
        let has_all = status.is_copied() && !status.notes.hands_over && status.has(&end);
        let mut lack = if status.has_whole_copy() { "all writes" } else { "a full copy" };
        if has_all {
            let read = StandbyRead { witness: status.notes.witness.clone(), ..StandbyRead::default() };
            let (own, theirs, codes) = tokio::try_join!(
                standby.describe(StandbyRead::default()),
                origin.describe(read),
                libraries::codes(&mut other)
            )?;
            settings::check(&own, &theirs)?;
            let is_equal = theirs.has_witness() && show_same_users(&own, &theirs);
            if is_equal && codes == libraries::codes(standby).await? {
                return Ok(status);
            }
            lack = "the origin's history, users or functions";
        }
        if let Some(problem) = status.problem().filter(|_| is_late || status.notes.stopped) {
            bail!("the standby does not have {lack}: {problem}");
        }
        ensure!(
            !is_late,
            "the standby does not have {lack} after {} s: see `miraft standby status`, and `miraft doctor` at both clusters",
            patience.as_secs()
        );
        sleep(POLL).await;
    }
}
