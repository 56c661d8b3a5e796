//! `miraft recover`: inspects the directories of stopped nodes, and restarts a group or meta from its best
//! remaining replica after the majority is permanently lost. If no replica of meta fits the groups, it makes a new meta.
//!
//! Running meta nodes are asked only whether a group still works without these replicas. Such a group is left
//! alone, because the recovered one would replace it with older data.

mod new_meta;
mod rebuild;
mod replicas;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use admin::{Admin, Members, names};
use anyhow::{Context as _, bail, ensure};
use daemon::{env::Env, meta_client::MetaClient, process};
use serde::Serialize;
use topology::{GroupId, host_of};

use self::{
    new_meta::NewMeta,
    replicas::{Found, Part, StoredReplica},
};
use crate::{
    Outcome,
    credentials::Credentials,
    server_file::{self, ServerFile},
    styles,
    table::{Cell, Table},
    target::parse_address,
};

const META_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Data directories of storage nodes, meta nodes or servers. Their processes must be stopped.
    #[arg(required = true)]
    dirs: Vec<PathBuf>,
    /// Recover each group, and meta, from its best replica in these directories, and discard all other replicas.
    #[arg(long)]
    write: bool,
    /// Do not ask for confirmation.
    #[arg(long, requires = "write")]
    yes: bool,
    /// Meta nodes that are still running, as comma-separated host:port. Groups that they report as working
    /// are not touched.
    #[arg(long, value_delimiter = ',', value_parser = parse_address)]
    meta: Vec<String>,
    /// Directory for a new meta node, rebuilt from the storage nodes' directories after all of meta's are lost
    /// [default: `meta` in the directory of a server].
    #[arg(long, value_name = "DIR")]
    new_meta: Option<PathBuf>,
    /// The option `id` of that meta node.
    #[arg(long, value_name = "ID", default_value_t = 1, requires = "new_meta", value_parser = clap::value_parser!(u64).range(1..))]
    new_meta_id: u64,
    /// Rebuild meta although some groups have no replica in these directories. Their slots start empty.
    #[arg(long, requires = "write")]
    lose_data: bool,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    credentials: Credentials,
}

/// The result of `miraft recover`, as `--json` prints it.
#[derive(Debug, Serialize)]
struct Report {
    cluster_id: String,
    parts: Vec<PartReport>,
    /// The directory in which meta is rebuilt from the groups, if no replica of meta fits them.
    new_meta: Option<PathBuf>,
    /// The settings and data that a recovery does not bring back, as sentences.
    lost: Vec<String>,
    /// The recommended next steps, in order.
    next: Vec<String>,
}

/// The recovery report for meta or for one data group.
#[derive(Debug, Serialize)]
struct PartReport {
    /// The group's id, or `None` for meta.
    group: Option<GroupId>,
    #[serde(rename = "copies")]
    replicas: Vec<ReplicaRow>,
    /// The number of voters that the group had, according to its best replica.
    voters: usize,
    /// True if the best replica must contain every acknowledged write.
    complete: bool,
    /// The host:port of each voter whose replica is not in the given directories.
    missing: Vec<String>,
    /// True if the group still works without these replicas, so that it needs no recovery.
    serves: bool,
    /// True if this run has recovered the group from its best replica.
    written: bool,
}

#[derive(Debug, Serialize)]
struct ReplicaRow {
    dir: PathBuf,
    id: u64,
    term: u64,
    last_index: u64,
    time_ms: Option<u64>,
    keys: Option<u64>,
    best: bool,
}

/// Runs `miraft recover`. It must be called outside a tokio runtime, because reading and rewriting the replicas
/// start their own.
pub(crate) fn run(args: &Args) -> anyhow::Result<Outcome> {
    let found = replicas::read(&args.dirs)?;
    let running = process::block_on(running(args, &found))??;
    let chosen = chosen(&found, &running.serving);
    let new_meta = NewMeta::plan(args, &found, &running)?;
    let mut report = Report::of(&found, &running.serving);
    report.new_meta = new_meta.as_ref().map(|new| new.dir.clone());
    report.lost = new_meta::losses(&found, &chosen, new_meta.as_ref());
    let groups = || report.parts.iter().filter(|part| part.group.is_some());
    if groups().count() > 1 && groups().any(|part| !part.complete && !part.serves) {
        report.lost.push(
            "The latest commands with keys in several groups may have taken effect only in part.".to_owned(),
        );
    }
    let lacks_meta = new_meta.is_none() && !found.parts.contains_key(&Part::Meta);
    let lacks_meta = lacks_meta && !running.serving.contains(&Part::Meta);
    if args.write {
        ensure!(
            !chosen.is_empty(),
            "all groups still work without these replicas: there is nothing to recover"
        );
        new_meta.iter().try_for_each(|new| new.check_complete(args.lose_data))?;
        if !confirm(&chosen, &report, args.yes)? {
            eprintln!("nothing was written");
            return Ok(Outcome::Findings);
        }
        write(&found, &chosen, new_meta.as_ref())?;
        if let Err(cause) = record(&chosen, new_meta.as_ref(), &running) {
            eprintln!("note: the audit trail has no record of this command: {cause}");
        }
        report.written(&chosen, new_meta.as_ref());
    }
    report.next.extend(lacks_meta.then(|| running.meta_advice()));
    match args.json {
        true => println!("{}", serde_json::to_string_pretty(&report)?),
        false => print!("{}", report.text()),
    }
    Ok(Outcome::Fine)
}

/// Recovers the groups, and then meta. After a crash in between, the same command completes the work.
fn write(found: &Found, chosen: &[(Part, &StoredReplica)], new_meta: Option<&NewMeta>) -> anyhow::Result<()> {
    for (part, replica) in chosen.iter().rev() {
        let written = match part {
            Part::Group(group) => storage_node::recover::make_only_member(&replica.dir, group.0),
            Part::Meta if new_meta.is_some() => continue,
            Part::Meta => meta::recover::make_only_member(&replica.dir),
        };
        written.with_context(|| format!("cannot recover {} from {}", part.name(), replica.dir.display()))?;
    }
    new_meta.map_or(Ok(()), |new| new.write(found))
}

/// Records a recovery in the trail of the recovered meta node, or else in that of the running ones.
fn record(
    chosen: &[(Part, &StoredReplica)],
    new_meta: Option<&NewMeta>,
    running: &Running,
) -> anyhow::Result<()> {
    let parts =
        chosen.iter().map(|(part, replica)| format!("{} from {}", part.name(), replica.dir.display()));
    let record = crate::recording::record_of("recover", Vec::from_iter(parts).join(", "));
    let recovered = chosen.iter().find(|(part, _)| *part == Part::Meta).map(|(_, replica)| &replica.dir);
    if let Some(dir) = new_meta.map(|new| &new.dir).or(recovered) {
        return Ok(audit::append_offline(&Env::real(), dir, record)?);
    }
    let (env, address) =
        running.env.clone().zip(running.meta_node.clone()).context("no meta node answers")?;
    process::block_on(async {
        audit::append(&env, &MetaClient::new(env.clone(), vec![address]), record).await
    })?
    .map_err(anyhow::Error::msg)
}

/// The parts of the cluster that still run, according to the reachable meta nodes.
#[derive(Default)]
struct Running {
    /// The groups, and meta, that have a working leader.
    serving: BTreeSet<Part>,
    /// The address of a meta node of this cluster that answers, with or without a leader.
    meta_node: Option<String>,
    /// The environment with the credentials for that node.
    env: Option<Env>,
}

impl Running {
    /// Returns the step that leads to a working meta, for directories that hold no replica of it.
    fn meta_advice(&self) -> String {
        match &self.meta_node {
            Some(address) => format!(
                "meta has no leader: start its other nodes, or else stop the one at {address} and recover its directory"
            ),
            None => "the groups need this cluster's meta: if all of its directories are lost, repeat this command \
                     with --new-meta DIR"
                .to_owned(),
        }
    }
}

async fn running(args: &Args, found: &Found) -> anyhow::Result<Running> {
    let mut addresses: BTreeSet<String> = args.meta.iter().cloned().collect();
    addresses.extend(found.metas.values().flat_map(|meta| meta.voters.values().cloned()));
    addresses.extend(found.servers.iter().flat_map(|dir| server_file::remembered(dir)));
    if addresses.is_empty() && !found.servers.is_empty() {
        // A server of an earlier version remembers only the machines of its groups.
        let members =
            found.nodes.values().flat_map(|node| &node.groups).flat_map(|group| group.members.values());
        addresses.extend(members.map(|(_, address)| server_file::meta_address(host_of(address))));
    }
    if addresses.is_empty() {
        return Ok(Running::default());
    }
    let file = ServerFile::usual().and_then(|path| ServerFile::read(&path).ok()).unwrap_or_default();
    let admin = Admin::new(
        file.credentials(&args.credentials).env(None)?,
        addresses.into_iter().collect(),
        META_TIMEOUT,
    );
    let (denial, replies) = tokio::join!(admin.denial(), admin.query_each());
    // A meta node that refuses this command is not lost, and its groups may well be working.
    if let Some((address, reason)) = denial {
        bail!("cannot ask the meta node at {address} which groups still work: {reason}");
    }
    let has_leader = replies.iter().any(|node| node.answer.as_ref().is_ok_and(|m| m.leader.is_some()));
    let is_own = |view: &Members| view.are_of_cluster(&found.cluster_id);
    let meta_node = replies.iter().find(|node| node.answer.as_ref().is_ok_and(is_own));
    let meta_node = meta_node.map(|node| node.address.clone());
    let env = Some(admin.env.clone());
    let snapshot = if has_leader { admin.settled().await.ok() } else { None };
    let Some(snapshot) = snapshot.filter(|snapshot| snapshot.state.cluster_id == found.cluster_id) else {
        return Ok(Running { serving: BTreeSet::new(), meta_node, env });
    };
    let health = admin.health().await.ok();
    let is_served = |group: &GroupId| match &health {
        Some(health) => health.is_served(*group),
        None => snapshot.leaders.contains_key(group),
    };
    let groups = snapshot.state.groups.keys().copied().filter(is_served);
    Ok(Running { serving: groups.map(Part::Group).chain([Part::Meta]).collect(), meta_node, env })
}

/// Returns the best replica of each group, or meta, that needs recovery.
fn chosen<'a>(found: &'a Found, serving: &BTreeSet<Part>) -> Vec<(Part, &'a StoredReplica)> {
    let lost = found.parts.iter().filter(|(part, _)| !serving.contains(part));
    lost.filter_map(|(&part, replicas)| Some((part, replicas::best(replicas)?))).collect()
}

/// Prints what recovery will do and asks for confirmation, unless `yes` is set.
fn confirm(chosen: &[(Part, &StoredReplica)], report: &Report, yes: bool) -> anyhow::Result<bool> {
    for (part, replica) in chosen.iter().filter(|(part, _)| *part != Part::Meta || report.new_meta.is_none())
    {
        eprintln!("{} will be recovered from {} alone", part.name(), replica.dir.display());
    }
    eprint!("{}", report.consequences());
    eprintln!(
        "Writes that only other replicas hold will be lost permanently, and those replicas are never used again."
    );
    crate::confirm::confirmed(yes)
}

impl Part {
    fn name(self) -> String {
        match self {
            Self::Meta => "meta".to_owned(),
            Self::Group(group) => format!("group {group}"),
        }
    }

    fn group(self) -> Option<GroupId> {
        match self {
            Self::Meta => None,
            Self::Group(group) => Some(group),
        }
    }
}

impl Report {
    fn of(found: &Found, serving: &BTreeSet<Part>) -> Self {
        let part = |(part, replicas): (&Part, &Vec<StoredReplica>)| {
            PartReport::of(*part, replicas, serving.contains(part))
        };
        let parts: Vec<PartReport> = found.parts.iter().map(part).collect();
        let next =
            match parts.iter().all(|part| part.serves) {
                true => Vec::new(),
                false => vec![
                "start every node whose data directory still exists: a majority recovers automatically, \
                 without losing data".to_owned(),
                "if most of them are permanently lost, repeat this command with --write to recover from the \
                 best replicas".to_owned(),
            ],
            };
        Self { cluster_id: found.cluster_id.clone(), parts, new_meta: None, lost: Vec::new(), next }
    }

    fn written(&mut self, chosen: &[(Part, &StoredReplica)], new_meta: Option<&NewMeta>) {
        for part in &mut self.parts {
            part.written = chosen.iter().any(|(written, _)| written.group() == part.group);
        }
        self.next = next_steps(chosen, new_meta);
    }

    /// Returns the lines about a new meta and about what is lost.
    fn consequences(&self) -> String {
        let new_meta = self.new_meta.iter().map(|dir| {
            format!(
                "no replica of meta here fits these groups, so --write rebuilds it from them in {}\n",
                dir.display()
            )
        });
        let lost = self.lost.iter().map(|lost| format!("lost: {lost}\n"));
        new_meta.chain(lost).collect()
    }

    fn text(&self) -> String {
        let parts = self.parts.iter().map(|part| format!("{}\n", part.text()));
        let steps = self.next.iter().zip(1..);
        let steps =
            steps.map(|(step, number)| format!("{} {number}. {step}\n", styles::FAINT.apply_to("next:")));
        parts.chain([self.consequences()]).chain(steps).collect()
    }
}

/// Returns the steps that an operator should take after the chosen replicas were recovered.
fn next_steps(chosen: &[(Part, &StoredReplica)], new_meta: Option<&NewMeta>) -> Vec<String> {
    let mut steps = Vec::new();
    let meta = chosen.iter().find(|(part, _)| *part == Part::Meta).map(|(_, replica)| replica);
    if let Some(replica) = meta {
        let others =
            replica.voters.iter().filter(|(id, _)| **id != replica.id).map(|(_, address)| address.clone());
        let others = names::list(others);
        if !others.is_empty() {
            steps.push(format!(
                "delete the data directories of the other meta nodes ({others}) if they still exist: nodes \
                 started from them would form a second cluster"
            ));
        }
    }
    match (new_meta, meta) {
        (Some(new), _) => steps.extend([
            "stop every proxy and storage node of the cluster that still runs".to_owned(),
            format!("start the meta node of {}, whose id is {}", new.dir.display(), new.id),
        ]),
        (None, Some(replica)) => steps.push(format!("start the meta node of {}", replica.dir.display())),
        (None, None) => {}
    }
    let dirs: BTreeSet<&Path> = chosen
        .iter()
        .filter(|(part, _)| *part != Part::Meta)
        .map(|(_, replica)| replica.dir.as_path())
        .collect();
    if !dirs.is_empty() {
        let dirs = names::list(dirs.into_iter().map(|dir| dir.display().to_string()));
        steps.push(format!("start the storage node of {dirs}, and wait until `miraft status` says ok"));
        steps.push(
            "start the other storage nodes, with their old or an empty directory: their replicas are rebuilt"
                .to_owned(),
        );
    }
    if meta.is_some() || new_meta.is_some() {
        steps.push(
            "add meta nodes again: a `miraft server` rejoins by itself; add others with `miraft cluster metaraft add-learner` and `promote`"
                .to_owned(),
        );
    }
    steps.push("`miraft doctor` reports no warnings once redundancy is restored".to_owned());
    steps
}

impl PartReport {
    fn of(part: Part, replicas: &[StoredReplica], serves: bool) -> Self {
        let best = replicas::best(replicas);
        let row = |replica: &StoredReplica| ReplicaRow {
            dir: replica.dir.clone(),
            id: replica.id,
            term: replica.term,
            last_index: replica.last_index,
            time_ms: replica.time_ms,
            keys: replica.keys,
            best: best.is_some_and(|best| std::ptr::eq(best, replica)),
        };
        Self {
            group: part.group(),
            replicas: replicas.iter().map(row).collect(),
            voters: best.map_or(0, |best| best.voters.len()),
            complete: replicas::are_complete(replicas),
            missing: replicas::missing(replicas),
            serves,
            written: false,
        }
    }

    fn text(&self) -> String {
        let name = self.group.map_or_else(|| "META".to_owned(), |group| format!("GROUP {group}"));
        let mut table = Table::new([name.as_str(), "TERM", "LAST ENTRY", "WRITTEN", "KEYS", ""]);
        for replica in &self.replicas {
            let best = if replica.best { Cell::styled(styles::GOOD, "best") } else { Cell::default() };
            table.row([
                Cell::of(replica.dir.display()),
                Cell::of(replica.term),
                Cell::of(replica.last_index),
                Cell::of(replica.time_ms.map(admin::names::second).unwrap_or_default()),
                Cell::of(replica.keys.map(|keys| keys.to_string()).unwrap_or_default()),
                best,
            ]);
        }
        format!("{}{}\n", table.render(), self.verdict())
    }

    fn verdict(&self) -> String {
        let missing = names::list(self.missing.iter().cloned());
        if self.written {
            "recovered from the best replica".to_owned()
        } else if self.serves {
            "still works without these replicas: they are not touched".to_owned()
        } else if self.complete {
            "the best replica has everything that was acknowledged".to_owned()
        } else {
            format!(
                "the best replica may lack the latest writes: {missing} had replicas, too. If one of their \
                 directories still exists, add it to the command"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{replicas::tests::replica, *};

    fn found(replicas: Vec<StoredReplica>) -> Found {
        let parts = [(Part::Meta, replicas.clone()), (Part::Group(GroupId(1)), replicas)];
        Found { cluster_id: "c".to_owned(), parts: parts.into(), ..Found::default() }
    }

    #[test]
    fn the_best_replica_is_shown_with_what_it_may_lack() {
        console::set_colors_enabled(false);
        let text = Report::of(&found(vec![replica(2, 5, 20)]), &BTreeSet::new()).text();
        assert!(text.contains("/data/2  5     20          2026-01-01 00:00:00 UTC  7     best"), "{text}");
        assert!(text.contains("10.0.0.1:7400 and 10.0.0.3:7400 had replicas, too"), "{text}");
        let text = Report::of(&found(vec![replica(1, 4, 9), replica(2, 5, 20)]), &BTreeSet::new()).text();
        assert!(text.contains("everything that was acknowledged"), "{text}");
    }

    #[test]
    fn working_groups_are_not_recovered() {
        console::set_colors_enabled(false);
        let found = found(vec![replica(2, 5, 20)]);
        let serving = BTreeSet::from([Part::Meta]);
        let parts: Vec<Part> = chosen(&found, &serving).into_iter().map(|(part, _)| part).collect();
        assert_eq!(parts, [Part::Group(GroupId(1))]);
        assert!(Report::of(&found, &serving).text().contains("still works without these replicas"));
    }

    #[test]
    fn the_first_step_deletes_the_other_meta_directories() {
        let found = found(vec![replica(2, 5, 20)]);
        let steps = next_steps(&chosen(&found, &BTreeSet::new()), None);
        assert!(steps[0].contains("(10.0.0.1:7400 and 10.0.0.3:7400)"), "{steps:?}");
        assert!(steps[1].starts_with("start the meta node of /data/2"));
        assert!(steps[2].starts_with("start the storage node of /data/2"));
    }
}
