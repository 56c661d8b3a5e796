//! `miraft backup delete`: deletes one copy from the archive. Tails are left to the policy.

use admin::names;
use anyhow::{Context as _, ensure};
use archive::{Catalog, Expired, MomentId};
use serde_json::json;

use super::{
    source::{self, Source},
    time,
};
use crate::{Outcome, cluster, confirm::confirmed, target::Target};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Name or id of the copy, as `miraft backup list` shows it.
    #[arg(value_name = "NAME|ID")]
    copy: String,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    target: Target,
}

pub(super) fn run(args: &Args) -> anyhow::Result<Outcome> {
    let archive = args.source.open(&args.target)?;
    let catalog = archive.catalog()?;
    let cluster_id = archive.cluster_id();
    let id = match args.copy.parse() {
        Ok(id) => catalog.copies.get(&id).copied(),
        Err(_) => source::named(&archive, &catalog, &args.copy)?,
    };
    let id = id.with_context(|| {
        format!("cluster {cluster_id} has no copy `{}`; `miraft backup list` shows those it has", args.copy)
    })?;
    eprintln!("this deletes the copy of cluster {cluster_id} from {}", time::format(id.time_ms));
    consequences(&catalog, id).iter().for_each(|line| eprintln!("{line}"));
    ensure!(confirmed(args.yes)?, "nothing was deleted");
    archive.delete(&catalog, &Expired { moments: Vec::new(), copies: vec![id] })?;
    cluster::print(&args.target, &json!({ "deleted": id }), || format!("deleted the copy {id}\n"))?;
    Ok(Outcome::Fine)
}

/// Describes what can no longer be restored without the copy `id`, apart from the copy itself.
fn consequences(catalog: &Catalog, id: MomentId) -> Vec<String> {
    let mut without = catalog.clone();
    without.copies.remove(&id);
    let before = catalog.restorable();
    let after = without.restorable();
    let lost: Vec<_> = before.keys().filter(|moment| **moment != id && !after.contains_key(moment)).collect();
    let mut lines = Vec::new();
    if let Some(last) = lost.last() {
        let count = names::count(lost.len(), "later moment");
        let until = time::format(last.time_ms);
        lines.push(format!("{count}, up to {until}, cannot be restored without it"));
    }
    if before.keys().next_back() != after.keys().next_back() {
        lines.push("the newest backup depends on it; make another with `miraft backup now`".to_owned());
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_need_a_copy_unless_an_earlier_one_leads_to_them() {
        let id = |second: u64| MomentId { time_ms: second * 1000, nonce: 0 };
        let links = [(1, None), (2, Some(1)), (3, Some(2)), (4, Some(3))];
        let catalog = Catalog {
            moments: links.map(|(moment, previous)| (id(moment), previous.map(id))).into(),
            copies: [1, 3].map(id).into(),
        };
        assert_eq!(
            consequences(&catalog, id(1)),
            ["1 later moment, up to 1970-01-01 00:00:02.000 UTC, cannot be restored without it"]
        );
        assert!(consequences(&catalog, id(3)).is_empty());
    }
}
