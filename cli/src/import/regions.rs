//! `miraft standby promote` and `miraft standby forget`: the two ways in which clusters part without a switch.

use std::{collections::BTreeSet, time::Duration};

use admin::{Region, Relation, names, regions::RegionRow};
use anyhow::{bail, ensure};
use import::live::{Cluster, Status, standby};
use tokio::time::{Instant, sleep};

use super::{
    Proxy,
    standby::{NO_STANDBY, age, client},
};
use crate::{Outcome, confirm::confirmed};

const POLL: Duration = Duration::from_millis(100);
/// The longest wait for the proxies to fence an origin that has just answered, or to finish a parting.
const PATIENCE: Duration = Duration::from_secs(15);

#[derive(Debug, clap::Args)]
pub(crate) struct PromoteArgs {
    #[command(flatten)]
    pub(super) proxy: Proxy,
    /// Proceed without asking.
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ForgetArgs {
    /// The other cluster, as `miraft standby status` names it [default: the only one].
    url: Option<String>,
    #[command(flatten)]
    pub(super) proxy: Proxy,
    /// Proceed without asking.
    #[arg(long)]
    yes: bool,
}

/// Prints a line for each remembered cluster.
pub(super) fn show(regions: &[Region]) {
    for RegionRow { text, next, .. } in regions.iter().map(RegionRow::of) {
        println!("{text}{}{next}", if next.is_empty() { "" } else { ": " });
    }
}

/// Returns the remembered clusters once none has this relation, or after a while.
async fn until_none(cluster: &mut Cluster, relation: Relation) -> anyhow::Result<Vec<Region>> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let regions = cluster.regions().await?;
        if regions.iter().all(|region| region.relation() != relation) || Instant::now() >= deadline {
            return Ok(regions);
        }
        sleep(POLL).await;
    }
}

pub(super) async fn promote(args: &PromoteArgs) -> anyhow::Result<Outcome> {
    let mut cluster = client(&args.proxy, "promote", None)?;
    let status = cluster.status().await?;
    if !status.is_standby() {
        let regions = cluster.regions().await?;
        let successor = regions.iter().find(|region| region.relation() == Relation::Successor);
        let Some(RegionRow { text, next, .. }) = successor.map(RegionRow::of) else { bail!(NO_STANDBY) };
        bail!("{text}: {next}");
    }
    ensure!(
        !(status.notes.lacks_origin && status.has_whole_copy()),
        "the standby has no full copy of its origin yet, but only its own earlier data: wait for the full copy, or keep that data with \
         `miraft standby forget`"
    );
    if !status.has_whole_copy() {
        let next = status.saved().unwrap_or("wait for it, or delete the part with `miraft standby forget`");
        bail!("the standby has no full copy, and so no state that the origin once had: {next}");
    }
    println!("the standby stops following, and takes writes: {}", age(&status));
    let answers = !status.notes.hands_over && standby::origin_answers(&cluster, &status).await;
    if status.notes.hands_over && status.notes.witness.is_some() {
        println!("note: a switch has given the writes to the other cluster, which may have taken some");
    } else if answers {
        println!(
            "note: the origin still answers, and will refuse writes: `miraft standby switch` would lose none, and \
             `miraft standby forget` would leave the origin as it is"
        );
    }
    if !confirmed(args.yes)? {
        return Ok(Outcome::Findings);
    }
    let last = standby::promote(&mut cluster, &status).await?;
    println!("the cluster takes writes: {}", age(&last));
    let regions = if answers {
        until_none(&mut cluster, Relation::EarlierOrigin).await?
    } else {
        cluster.regions().await?
    };
    show(&regions);
    if regions.is_empty() {
        println!(
            "the origin is not fenced, because an upgrade is unfinished or it had given this standby up: keep the application away from it"
        );
    }
    Ok(Outcome::Fine)
}

pub(super) async fn forget(args: &ForgetArgs) -> anyhow::Result<Outcome> {
    let mut cluster = client(&args.proxy, "forget", None)?;
    let status = cluster.status().await?;
    let mut regions = cluster.regions().await?;
    regions.retain(|region| region.relation() != Relation::Forgotten);
    let origin = status.is_standby().then_some(&*status.notes.origin);
    if let Some(origin) = origin {
        let is_inherited = |region: &Region| region.relation().is_earlier_origin();
        if let Some(url) = args.url.as_deref().filter(|url| *url != origin) {
            ensure!(
                !regions.iter().any(|region| is_inherited(region) && region.url() == url),
                "nothing has changed, because a standby fences what its origin fences: run this command at {origin}"
            );
        }
        regions.retain(|region| !is_inherited(region));
    }
    let known = BTreeSet::from_iter(origin.into_iter().chain(regions.iter().map(Region::url)));
    let known = Vec::from_iter(known);
    let list = || names::list(known.iter().map(|&url| url.to_owned()));
    let url = match (&args.url, &known[..]) {
        (_, []) => {
            println!("nothing has changed, because the cluster remembers no other");
            return Ok(Outcome::Fine);
        }
        (None, [only]) => *only,
        (Some(url), _) if known.contains(&&**url) => url.as_str(),
        _ => bail!(
            "nothing has changed: name one of the clusters that this one remembers, which are {}",
            list()
        ),
    };
    // A new cluster may have the address of a lost one. The lost one is then forgotten first.
    let at_url = regions.iter().filter(|region| region.url() == url);
    let region = at_url.min_by_key(|region| region.relation() == Relation::Standby);
    println!("{}", region.map_or_else(|| detaching(&status), |region| Ok(forgetting(region)))?);
    if !confirmed(args.yes)? {
        return Ok(Outcome::Findings);
    }
    match region {
        Some(region) => cluster.forget(region).await?,
        None => standby::detach(&mut cluster, &status).await?,
    }
    let left = until_none(&mut cluster, Relation::Forgotten).await?;
    ensure!(
        left.iter().all(|region| region.relation() != Relation::Forgotten),
        "the cluster has forgotten {url}, and deletes the user of their link once its meta group answers: see `miraft doctor`"
    );
    // There the same command would lift the fence.
    let next = match region.is_some_and(|region| region.relation().is_earlier_origin()) {
        true => "",
        false => "; if `miraft standby status` there still names this one, run this command there too",
    };
    println!("the cluster has forgotten {url}{next}");
    Ok(Outcome::Fine)
}

/// Returns the sentence that says what a standby loses when it forgets its origin.
fn detaching(status: &Status) -> anyhow::Result<String> {
    ensure!(
        !status.notes.hands_over,
        "nothing has changed, because a switch has begun and not ended: repeat `miraft standby switch`, or run \
         `miraft standby promote` if the other cluster is lost"
    );
    let origin = &status.notes.origin;
    let data =
        if status.has_whole_copy() { age(status) } else { "its part of a full copy is deleted".to_owned() };
    Ok(format!("the cluster stops following {origin}, and both take writes of their own: {data}"))
}

/// Returns the sentence that says what is lost when a remembered cluster is forgotten.
fn forgetting(region: &Region) -> String {
    let url = region.url();
    match region.relation() {
        Relation::Successor => format!(
            "the cluster takes writes again beside its promoted standby {url}, and neither gets those of the other"
        ),
        Relation::EarlierOrigin => {
            format!("the earlier origin {url} is no longer called, and takes writes if it returns")
        }
        Relation::FencedOrigin => format!("the earlier origin {url} is no longer called, and stays fenced"),
        _ => format!("the standby {url} gets no more writes, and cannot fence this cluster"),
    }
}
