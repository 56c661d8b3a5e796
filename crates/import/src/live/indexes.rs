//! Copies and compares the definitions of search indexes, which both sides show with FT._LIST and FT.INFO.
//!
//! A full copy first gets the definitions that the origin has a little later than its keys. The origin's commands then run in forms that
//! may be repeated, and so end at the origin's state whatever they find.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{bail, ensure};
use bytes::Bytes;
use commands::Id;
use proto::v1::ImportPlan;
use resp::Reply;
use search::{Catalog, Definition};
use tokio::time::{Instant, sleep};

use super::{
    Cluster, Halt,
    batch::{Batch, skips_name},
    cluster::{IMPORT, RETRY_PAUSE},
    halt::Lasting,
    link::{Link, Refused, bytes, field, items, text},
    sides::Sides,
    steps::Steps,
    warnings::{is_unknown, unchecked},
    work::Work,
};
use crate::{
    printable,
    skipping::{INDEXES, names},
};

/// The time for which a cut-over waits until the indexes are built.
const BUILT_WITHIN: Duration = Duration::from_secs(30);

/// An index as a server shows it.
pub(super) struct Shown {
    definition: Definition,
    /// The aliases in order, or `None` if the server does not list them.
    aliases: Option<Vec<Bytes>>,
    documents: String,
    is_built: bool,
}

pub(super) type Listed = BTreeMap<Bytes, Shown>;

fn unsupported(name: &[u8], error: &search::Error) -> Lasting {
    Lasting(format!(
        "Miraft cannot make the origin's index {} ({error}): drop it there, or leave all indexes out with --skip {INDEXES}",
        printable(name)
    ))
}

/// Sends a command that a server may lack or deny. A refusal that may pass is the outer error.
async fn ask(link: &mut Link, words: &[&[u8]]) -> anyhow::Result<Result<Reply, Refused>> {
    match link.ask(words).await? {
        Reply::Error(text) if Refused::of(&text).is_passing() => Err(Refused::of(&text).into()),
        Reply::Error(text) => Ok(Err(Refused::of(&text))),
        reply => Ok(Ok(reply)),
    }
}

/// Returns the indexes of a server, or its refusal to show them.
async fn list(link: &mut Link) -> anyhow::Result<Result<Listed, Refused>> {
    link.select(0).await?;
    let mut listed = Listed::new();
    let names = match ask(link, &[b"FT._LIST"]).await? {
        Ok(names) => items(names),
        Err(refused) => return Ok(Err(refused)),
    };
    for name in names.iter().map(bytes) {
        let info = match ask(link, &[b"FT.INFO", &name]).await? {
            Ok(info) => info,
            Err(refused) if refused.code() == "NOPERM" => return Ok(Err(refused)),
            // The index was dropped a moment ago.
            Err(_) if !items(link.call(&["FT._LIST"]).await?).iter().any(|it| bytes(it) == name) => continue,
            Err(refused) => return Err(refused.into()),
        };
        let definition = Definition::of_info(&info).map_err(|error| unsupported(&name, &error))?;
        let aliases = ask(link, &[b"FT.ALIASLIST", &name]).await?.ok().map(|aliases| {
            let mut aliases = Vec::from_iter(items(aliases).iter().map(bytes));
            aliases.sort_unstable();
            aliases
        });
        let pairs = items(info);
        let documents = text(&field(&pairs, "num_docs"));
        let is_built = matches!(text(&field(&pairs, "indexing")).as_str(), "" | "0");
        listed.insert(name, Shown { definition, aliases, documents, is_built });
    }
    Ok(Ok(listed))
}

/// Returns the indexes of a master, unless they are left out or it does not show them.
pub(super) async fn at_origin(plan: &ImportPlan, link: &mut Link) -> anyhow::Result<Option<Listed>> {
    if skips_name(plan, INDEXES) { Ok(None) } else { Ok(list(link).await?.ok()) }
}

/// Returns the indexes in the record of a file that Miraft has written.
pub(super) fn in_record(record: Option<Bytes>) -> anyhow::Result<Listed> {
    let Some(record) = record else { return Ok(Listed::new()) };
    let catalog = Catalog::decode(&record)?;
    let shown = |definition: &Definition| {
        let aliases = Some(catalog.aliases_of(&definition.name)?);
        let shown =
            Shown { definition: definition.clone(), aliases, documents: String::new(), is_built: false };
        Ok((definition.name.clone(), shown))
    };
    catalog.indexes().iter().map(|index| shown(&index.definition)).collect()
}

/// Returns the indexes of the cluster. It has none while its format is too old for them.
async fn in_cluster(cluster: &Cluster) -> anyhow::Result<Listed> {
    let mut link = cluster.open().await?;
    link.call(&[IMPORT, b"INSPECT"]).await?;
    Ok(list(&mut link).await?.unwrap_or_default())
}

/// Returns the arguments that make each index of a cluster, and its aliases.
pub(super) async fn definitions(cluster: &Cluster) -> anyhow::Result<BTreeMap<Bytes, [Vec<Bytes>; 2]>> {
    let listed = list(&mut cluster.open().await?).await??;
    let words = |shown: Shown| [shown.definition.arguments(), shown.aliases.unwrap_or_default()];
    Ok(listed.into_iter().map(|(name, shown)| (name, words(shown))).collect())
}

pub(super) async fn has_any(cluster: &Cluster) -> anyhow::Result<bool> {
    Ok(!in_cluster(cluster).await?.is_empty())
}

/// Fails if the import could not copy an index, or would drop one of the cluster's `own`. Returns a sentence about what it misses.
pub(super) async fn check(
    plan: &ImportPlan,
    link: &mut Link,
    own: Option<&Cluster>,
) -> anyhow::Result<Option<String>> {
    if skips_name(plan, INDEXES) {
        return Ok(None);
    }
    let theirs = match list(link).await? {
        Ok(theirs) => theirs,
        Err(refused) if is_unknown(&refused) => return Ok(None),
        Err(_) => {
            return Ok(Some(unchecked(
                "search indexes, which are then not copied,",
                "the origin",
                "FT._LIST or FT.INFO",
            )));
        }
    };
    if let Some(cluster) = own
        && let Some(name) = in_cluster(cluster).await?.keys().find(|name| !theirs.contains_key(*name))
    {
        bail!(
            "the import would drop the cluster's index {}, which the origin lacks: drop it, or keep it with --skip {INDEXES}",
            printable(name)
        );
    }
    let hides_aliases = theirs.values().any(|index| index.aliases.is_none());
    Ok(hides_aliases.then(|| {
        "the origin does not list the aliases of its indexes: add them after the cut-over".to_owned()
    }))
}

/// Adds one of the origin's commands on indexes to a batch, in a form that may be repeated.
pub(super) fn push(batch: &mut Batch, id: Id, args: &[&[u8]]) -> Result<(), Halt> {
    let id = match id {
        Id::FtCreate | Id::FtCreateifnx => {
            Definition::parse(args).map_err(|error| unsupported(args[0], &error))?;
            Id::FtCreateifnx
        }
        Id::FtAlter => Id::FtAlterifnx,
        Id::FtDropindex => Id::FtDropindexifx,
        Id::FtAliasadd => Id::FtAliasaddifnx,
        Id::FtAliasdel => Id::FtAliasdelifx,
        Id::FtAliasupdate => {
            batch.push(0, Id::FtAliasdelifx.spec(), &args[..1]);
            Id::FtAliasaddifnx
        }
        id => id,
    };
    batch.push(0, id.spec(), args);
    Ok(())
}

impl Work {
    /// Gives the cluster exactly these indexes of the origin, if it has shown any list.
    pub async fn mirror_indexes(&self, theirs: Option<&Listed>) -> Result<(), Halt> {
        let Some(theirs) = theirs else { return Ok(()) };
        let mut ours = in_cluster(&self.cluster).await?;
        let mut batch = Batch::default();
        let differs = |name: &Bytes, own: &mut Shown| {
            theirs.get(name).is_none_or(|it| !it.definition.is_like(&own.definition))
        };
        for (name, _) in ours.extract_if(.., differs) {
            push(&mut batch, Id::FtDropindex, &[&name])?;
        }
        for (name, Shown { definition, aliases, .. }) in theirs {
            if !ours.contains_key(name) {
                push(
                    &mut batch,
                    Id::FtCreate,
                    &Vec::from_iter(definition.arguments().iter().map(|word| &word[..])),
                )?;
            }
            let Some(aliases) = aliases else { continue };
            let own = ours.get(name).and_then(|own| own.aliases.as_deref()).unwrap_or_default();
            let is_kept = |alias: &Bytes| {
                theirs.values().flat_map(|it| it.aliases.iter().flatten()).any(|it| it == alias)
            };
            own.iter()
                .filter(|alias| !is_kept(alias))
                .try_for_each(|alias| push(&mut batch, Id::FtAliasdel, &[alias]))?;
            let mut missing = aliases.iter().filter(|alias| !own.contains(alias));
            missing.try_for_each(|alias| push(&mut batch, Id::FtAliasupdate, &[alias, name]))?;
        }
        if batch.is_empty() {
            return Ok(());
        }
        let mut steps = Steps::for_commands(self, INDEXES, 0);
        steps.catch_up().await?;
        steps.send(batch, steps.position() + 1, None).await?;
        steps.drain().await
    }
}

/// The differences between the indexes of both sides, as sentences.
#[derive(Debug, Default)]
pub struct IndexDifferences {
    pub definitions: Vec<String>,
    /// The indexes with different numbers of documents, which writes or a running build also cause.
    pub counts: Vec<String>,
}

impl Sides<'_> {
    pub async fn different_indexes(&mut self) -> anyhow::Result<IndexDifferences> {
        let mut found = IndexDifferences::default();
        if names(&self.status.notes.skipped_names, INDEXES) {
            return Ok(found);
        }
        let Ok(theirs) = list(self.link()).await? else { return Ok(found) };
        let ours = in_cluster(self.cluster).await?;
        for name in theirs.keys().chain(ours.keys().filter(|name| !theirs.contains_key(*name))) {
            let shown = printable(name);
            match (ours.get(name), theirs.get(name)) {
                (None, _) => found.definitions.push(format!("the cluster lacks the index {shown}")),
                (_, None) => found.definitions.push(format!("the origin lacks the index {shown}")),
                (Some(a), Some(b))
                    if !a.definition.is_like(&b.definition)
                        || b.aliases.is_some() && a.aliases != b.aliases =>
                {
                    found
                        .definitions
                        .push(format!("the index {shown} has another definition or other aliases"));
                }
                (Some(a), Some(b)) if a.documents != b.documents => found.counts.push(format!(
                    "the index {shown} has {} documents in the cluster and {} at the origin",
                    a.documents, b.documents
                )),
                _ => {}
            }
        }
        Ok(found)
    }

    /// Fails unless the cluster has the indexes of the origin, which must be at rest.
    pub async fn check_indexes(&mut self) -> anyhow::Result<()> {
        let differences = self.different_indexes().await?.definitions.join(", and ");
        ensure!(differences.is_empty(), "{differences}: copy again with `miraft import URL --replace`");
        Ok(())
    }
}

/// Waits until the cluster's indexes are built, so that no query fails after the `step` by which it takes over.
pub(super) async fn await_built(cluster: &Cluster, step: &str) -> anyhow::Result<()> {
    let deadline = Instant::now() + BUILT_WITHIN;
    while let Some((name, _)) = in_cluster(cluster).await?.into_iter().find(|(_, index)| !index.is_built) {
        ensure!(
            Instant::now() < deadline,
            "nothing has changed, because the index {} is still being built: repeat the {step} once FT.INFO shows its end",
            printable(&name)
        );
        sleep(RETRY_PAUSE).await;
    }
    Ok(())
}
