//! Makes a cluster the standby of another, or points a standby at its origin again. It may be repeated.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use daemon::env::Env;
use prost::Message as _;
use proto::v1::{
    MarkerRequest, MarkerState, Region, StandbyPage, StandbyRead, StandbyUsers, marker_request::Step,
    region::Relation,
};
use tokio::time::{Instant, sleep};

use crate::{
    live::{
        Cluster, Phase, Status,
        cluster::IMPORT,
        cluster::RETRY_PAUSE,
        indexes,
        job::next_attempt,
        libraries,
        machine::{Note, Notes, rules},
    },
    printable,
};

/// The beginning of the name of the user with which a standby logs in at its origin.
pub(super) const USER_PREFIX: &str = proto::STANDBY_USER_PREFIX;
/// The longest wait for the origin to hear of a new standby.
const GREETING_PATIENCE: Duration = Duration::from_secs(5);
/// The rights of that user, which can read everything and change nothing.
const RIGHTS: &str = "%R~* +miraft.standby +acl|list +psync +replconf +info +ping";
/// The longest PEM of authorities. Each step rewrites the marker that has it.
const AUTHORITIES_BYTES_MAX: usize = 16 << 10;
const UNCONFIRMED_USERS: &str =
    "a cluster cannot show its users, because its meta group does not answer: see `miraft doctor`";

/// The way by which the proxies of one cluster reach another.
pub struct Route {
    /// The URL of one proxy, without a login.
    pub url: String,
    /// The authorities of its certificate in PEM; empty for those of the system.
    pub authorities: String,
    /// True if it demands a client certificate.
    pub needs_certificate: bool,
}

impl Route {
    /// Returns the read that asks the other cluster for the addresses that fit this route.
    pub(super) fn read(&self) -> StandbyRead {
        StandbyRead { uses_tls: self.url.starts_with("rediss:"), ..StandbyRead::default() }
    }

    /// Returns the notes by which a standby reaches the cluster that `page` describes.
    pub(super) fn notes(self, page: &StandbyPage, user: String, password: String) -> anyhow::Result<Notes> {
        let Self { url: origin, authorities, needs_certificate } = self;
        ensure!(
            authorities.len() <= AUTHORITIES_BYTES_MAX,
            "the file of authorities has over {AUTHORITIES_BYTES_MAX} bytes: give one with only the other cluster's authority"
        );
        let standby_of = page.cluster_id.clone();
        let servers = page.servers.clone();
        let notes = Status::default().notes;
        Ok(Notes { standby_of, origin, servers, user, password, authorities, needs_certificate, ..notes })
    }
}

impl Cluster {
    /// Fails unless the proxy could follow the cluster that the notes describe.
    pub(super) async fn probe(&mut self, notes: &Notes) -> anyhow::Result<()> {
        let planned = MarkerState { notes: Note::encode(notes.way_to_origin()), ..MarkerState::default() };
        self.call(&[IMPORT, b"PROBE", &planned.encode_to_vec()]).await.map(drop)
    }

    async fn standbys(&mut self) -> anyhow::Result<Vec<Region>> {
        Ok(self.regions().await?.into_iter().filter(|it| it.relation() == Relation::Standby).collect())
    }
}

/// Fails if the cluster with this id would become a second standby, because two that are promoted do not fence each other.
async fn check_only_standby(origin: &mut Cluster, own_id: &str) -> anyhow::Result<()> {
    let standbys = origin.standbys().await.context("the origin does not show its standbys")?;
    match standbys.first().filter(|_| standbys.iter().all(|standby| standby.cluster_id != own_id)) {
        None => Ok(()),
        Some(other) => bail!(
            "the origin has the standby {0}, and two standbys could both be promoted and take writes: first give that one up \
             with `miraft standby forget {0}` at the origin",
            other.url()
        ),
    }
}

fn users(page: &StandbyPage) -> anyhow::Result<&StandbyUsers> {
    page.users.as_ref().context(UNCONFIRMED_USERS)
}

/// Returns true if both clusters show the same users.
pub async fn has_same_users(one: &mut Cluster, other: &mut Cluster) -> anyhow::Result<bool> {
    let read = StandbyRead::default;
    let (one, other) = tokio::try_join!(one.describe(read()), other.describe(read()))?;
    Ok(show_same_users(&one, &other))
}

pub(super) fn show_same_users(one: &StandbyPage, other: &StandbyPage) -> bool {
    one.users.as_ref().zip(other.users.as_ref()).is_some_and(|(one, other)| one.rules == other.rules)
}

/// A checked plan to make a cluster a standby, of which nothing has been done yet.
pub struct Attachment {
    /// The id of the cluster that becomes the standby.
    own_id: String,
    status: Status,
    notes: Notes,
    /// True if the origin has the user for this standby already.
    has_user: bool,
    /// The things that the cluster has and would lose, such as "7 keys".
    pub losses: Vec<String>,
}

/// Makes the origin give the new standby with this id up if another command has attached one just before it.
pub async fn yield_to_earlier(origin: &mut Cluster, own_id: &str) -> anyhow::Result<()> {
    let begun = Instant::now();
    // An origin of the last release never lists a standby.
    while begun.elapsed() < GREETING_PATIENCE {
        let standbys = origin.standbys().await?;
        match standbys.iter().position(|standby| standby.cluster_id == own_id) {
            None => sleep(RETRY_PAUSE).await,
            Some(0) => break,
            Some(own) => {
                origin.forget(&standbys[own]).await?;
                bail!(
                    "the origin has got the standby {} meanwhile, and can have only one, so it has given this one up: end its \
                     following with `miraft standby forget`",
                    standbys[0].url()
                );
            }
        }
    }
    Ok(())
}

impl Attachment {
    /// Returns the id of the cluster, unless it is the origin's standby already.
    pub fn new_standby(&self) -> Option<String> {
        (!self.has_user).then(|| self.own_id.clone())
    }

    pub async fn plan(
        env: &Env,
        cluster: &mut Cluster,
        origin: &mut Cluster,
        route: Route,
    ) -> anyhow::Result<Self> {
        let own = cluster.describe(StandbyRead::default()).await.context("the cluster of --to")?;
        let status = cluster.status().await?;
        ensure!(
            status.is_standby() || status.phase() == Phase::None,
            "the cluster has an import: end that first with `miraft import close`"
        );
        let read = StandbyRead { witness: status.notes.witness.clone(), ..route.read() };
        let theirs = origin.describe(read).await?;
        ensure!(
            own.cluster_id != theirs.cluster_id,
            "{} is this cluster: name the origin in the URL, and the standby with --to",
            route.url
        );
        ensure!(
            !theirs.has_given_up_writes(),
            "{} takes no writes, because it is fenced or follows another server: name the cluster that takes them",
            route.url
        );
        check_only_standby(origin, &own.cluster_id).await?;
        if status.notes.standby_of != theirs.cluster_id {
            ensure!(
                !theirs.lacks_spool,
                "{} could not ask whether its standby has been promoted, because it connects to no other server: set \
                 `spool_dir` on each server there",
                route.url
            );
            let mut standbys = cluster.standbys().await?;
            standbys.retain(|standby| standby.cluster_id != theirs.cluster_id);
            if let Some(url) = standbys.first().map(Region::url) {
                bail!(
                    "the standby {url} of the cluster of --to would never get another write: first give it up with \
                     `miraft standby forget {url}`"
                );
            }
        }
        let (user, password) = if status.notes.standby_of == theirs.cluster_id {
            (status.notes.user.clone(), status.notes.password.clone())
        } else {
            let mut secret = [0; 32];
            env.entropy.fill_secret(&mut secret);
            (proto::standby_user(&own.cluster_id), secret.iter().map(|byte| format!("{byte:02x}")).collect())
        };
        let is_safe = status.is_standby()
            && (status.notes.witness.is_some() || !status.has_whole_copy())
            && rules::resume_standby(&status, &theirs).is_ok();
        let losses = match is_safe {
            true => Vec::new(),
            false => losses(cluster, &status, users(&own)?, users(&theirs)?).await?,
        };
        let has_user = users(&theirs)?.rules.contains_key(&user);
        let mut notes = route.notes(&theirs, user, password)?;
        notes.witness = status.notes.witness.clone().filter(|_| is_safe);
        notes.lacks_origin = status.notes.lacks_origin || status.notes.standby_of != theirs.cluster_id;
        Ok(Self { own_id: own.cluster_id, status, notes, has_user, losses })
    }

    /// Creates the standby's user at the origin, and lets the proxies begin. With `copies_anew`, no earlier full copy is continued.
    pub async fn carry_out(
        self,
        env: &Env,
        cluster: &mut Cluster,
        origin: &mut Cluster,
        copies_anew: bool,
    ) -> anyhow::Result<()> {
        let Self { own_id, status, notes, has_user, losses } = self;
        // The operator may have taken long to confirm.
        check_only_standby(origin, &own_id).await?;
        let create = format!("ACL SETUSER {} reset on >{} {RIGHTS}", notes.user, notes.password);
        let created = origin.call(&Vec::from_iter(create.split(' ').map(str::as_bytes))).await;
        created.context("the origin does not create a user for its standby")?;
        if let Err(error) = cluster.probe(&notes).await {
            if !has_user {
                let _nobody_has_its_password =
                    origin.call(&[b"ACL", b"DELUSER", notes.user.as_bytes()]).await;
            }
            return Err(error.context("the cluster of --to cannot follow the origin"));
        }
        end_earlier_link(origin, &own_id, &notes.user).await?;
        let attempt = next_attempt(env, &status);
        let step = match status.is_standby() {
            true => Step::Claim(true),
            false if losses.is_empty() => Step::Begin(true),
            false => Step::Fence(true),
        };
        let mut all = Vec::from(notes.way_to_origin());
        all.extend([Note::Stopped(false), Note::Problem(String::new()), Note::HandsOver(false)]);
        all.extend((!status.is_standby()).then_some(Note::FirstAttempt(attempt)));
        all.extend((copies_anew || notes.witness.is_none()).then_some(Note::Witness(None)));
        let request =
            MarkerRequest { attempt, step: Some(step), notes: Note::encode(all), ..MarkerRequest::default() };
        ensure!(cluster.mark(request).await?.is_standby(), "the cluster has been promoted meanwhile");
        Ok(())
    }
}

/// Deletes the user with which the origin has fenced its new standby. That would copy the user, and whoever else has the login could
/// fence it again after a switch.
async fn end_earlier_link(origin: &mut Cluster, own_id: &str, new_user: &str) -> anyhow::Result<()> {
    let regions = origin.regions().await?;
    let (own, others): (Vec<_>, Vec<_>) = regions.iter().partition(|region| region.cluster_id == own_id);
    let is_unused = |user: &&str| *user != new_user && others.iter().all(|other| other.user() != *user);
    if let Some(user) = own.first().map(|own| own.user()).filter(is_unused) {
        let deleted = origin.call(&[b"ACL", b"DELUSER", user.as_bytes()]).await;
        deleted.context("the origin does not delete the user of an earlier link")?;
    }
    Ok(())
}

/// Returns the things that a full copy of the origin would take from the cluster.
async fn losses(
    cluster: &mut Cluster,
    status: &Status,
    own: &StandbyUsers,
    theirs: &StandbyUsers,
) -> anyhow::Result<Vec<String>> {
    let is_open = |users: &StandbyUsers| {
        users.rules.get("default").is_some_and(|rules| rules.split(' ').any(|rule| rule == "nopass"))
    };
    let is_lacking = |name: &&String| !theirs.rules.contains_key(*name) && !name.starts_with(USER_PREFIX);
    let lacking = own.rules.keys().filter(is_lacking).min();
    let losses = [
        (status.keys > 0).then(|| format!("its {} keys", status.keys)),
        (status.keys == 0 && status.notes.witness.is_some()).then(|| "its data from the origin".to_owned()),
        (!libraries::codes(cluster).await?.is_empty()).then(|| "its function libraries".to_owned()),
        indexes::has_any(cluster).await?.then(|| "its search indexes".to_owned()),
        lacking
            .map(|name| format!("its users that the origin lacks, such as {}", printable(name.as_bytes()))),
        (is_open(theirs) && !is_open(own)).then(|| "its password, because the origin has none".to_owned()),
    ];
    Ok(losses.into_iter().flatten().collect())
}
