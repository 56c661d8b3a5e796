//! `miraft cluster metaraft`: lists and changes the members of meta's own Raft group.

use admin::{Admin, Members, Overview, rows::nodes::MetaNode};
use clap::Subcommand;
use serde::Serialize;

use super::{Outcome, Target, nodes::meta_table};
use crate::target::parse_address;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the meta nodes.
    #[command(visible_alias = "ls")]
    Members(ListArgs),
    /// Show the leader, term and log position of meta's Raft group.
    Status(ListArgs),
    /// Add a meta node as a learner (non-voting member); it must have been started with `join`.
    #[command(visible_alias = "addlearner")]
    AddLearner(AddLearner),
    /// Promote learners to voters. Existing voters are kept.
    Promote(Promote),
    /// Remove members from meta's Raft group.
    Remove(Remove),
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, clap::Args)]
pub(crate) struct AddLearner {
    /// Id of the new meta node: decimal, or 40 hex digits.
    #[arg(value_parser = parse_id)]
    id: u64,
    /// host:port of the new meta node's gRPC listener.
    #[arg(value_parser = parse_address)]
    addr: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Promote {
    /// Ids of the learners to promote: decimal, or 40 hex digits.
    #[arg(required = true, value_parser = parse_id)]
    ids: Vec<u64>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Remove {
    /// Ids of the members to remove: decimal, or 40 hex digits.
    #[arg(required = true, value_parser = parse_id)]
    ids: Vec<u64>,
    /// Demote the members to learners instead of removing them.
    #[arg(long)]
    keep_as_learners: bool,
    #[command(flatten)]
    target: Target,
}

/// The state of meta's Raft group, as `--json` prints it.
#[derive(Debug, Serialize)]
struct Report {
    leader: Option<u64>,
    term: u64,
    /// The last log index of the meta node that replied; 0 if it does not report one.
    last_index: u64,
    applied_index: u64,
    members: Vec<MetaNode>,
}

pub(super) async fn run(command: Command) -> anyhow::Result<Outcome> {
    match command {
        Command::Members(ListArgs { target }) => {
            let report = current(&super::admin(&target)?).await?;
            super::print(&target, &report, || meta_table(&report.members).render())?;
        }
        Command::Status(ListArgs { target }) => {
            let report = current(&super::admin(&target)?).await?;
            super::print(&target, &report, || report.text())?;
        }
        Command::AddLearner(AddLearner { id, addr, target }) => {
            let admin = super::admin(&target)?;
            done(&target, &admin, admin.add_learner(id, &addr).await?).await?;
        }
        Command::Promote(Promote { ids, target }) => {
            let admin = super::admin(&target)?;
            done(&target, &admin, admin.promote(&ids).await?).await?;
        }
        Command::Remove(Remove { ids, keep_as_learners, target }) => {
            let admin = super::admin(&target)?;
            done(&target, &admin, admin.remove(&ids, keep_as_learners).await?).await?;
        }
    }
    Ok(Outcome::Fine)
}

/// Returns the state of meta's group as its leader sees it, or as another node does if there is no leader.
async fn current(admin: &Admin) -> anyhow::Result<Report> {
    let metas = admin.query_each().await;
    let mut members = admin.best_view(&metas)?;
    // A node that has lost its quorum still names the last leader.
    let answers = |address: &str| metas.iter().any(|node| node.address == address && node.answer.is_ok());
    let answering: Vec<u64> = members.voters().filter(|at| answers(&at.address)).map(|at| at.id).collect();
    let has_quorum = 2 * answering.len() > members.voters().count();
    members.leader = members.leader.filter(|leader| has_quorum && answering.contains(leader));
    Ok(report(Overview { members, metas, ..Overview::default() }))
}

/// Prints meta's members after a membership change.
async fn done(target: &Target, admin: &Admin, members: Members) -> anyhow::Result<()> {
    let report = report(Overview { members, metas: admin.query_each().await, ..Overview::default() });
    super::print(target, &report, || meta_table(&report.members).render())
}

fn report(seen: Overview) -> Report {
    let members = MetaNode::all(&seen);
    let Members { leader, term, last_index, applied_index, .. } = seen.members;
    Report { leader, term, last_index, applied_index, members }
}

impl Report {
    fn text(&self) -> String {
        let leader = self.leader.map_or_else(|| "none".to_owned(), |id| id.to_string());
        let mut head = format!("leader {leader}, term {}", self.term);
        if self.last_index > 0 {
            head += &format!(", last index {}, applied {}", self.last_index, self.applied_index);
        }
        format!("{head}\n\n{}", meta_table(&self.members).render())
    }
}

/// Parses a meta node id, given in decimal or as 40 zero-padded hex digits.
fn parse_id(text: &str) -> Result<u64, String> {
    const HEX_DIGITS: usize = 40;
    const NUMBER_DIGITS: usize = 16;
    let parsed = match text.len() {
        HEX_DIGITS if text.bytes().all(|digit| digit.is_ascii_hexdigit()) => {
            let (zeros, number) = text.split_at(HEX_DIGITS - NUMBER_DIGITS);
            let padded = zeros.bytes().all(|digit| digit == b'0');
            padded.then(|| u64::from_str_radix(number, 16).ok()).flatten()
        }
        _ => text.parse().ok(),
    };
    match parsed {
        Some(id @ 1..) => Ok(id),
        _ => Err("expected a positive number, in decimal or as 40 hex digits".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::parse_id;

    // covers: T12
    #[test]
    fn ids_are_decimal_or_40_hex_digits() {
        assert_eq!(parse_id("4"), Ok(4));
        assert_eq!(parse_id("000000000000000000000000000000000000001f"), Ok(31));
        assert_eq!(parse_id("00000000000000000000000000000000000000FF"), Ok(255));
        for wrong in ["", "0", "-1", "1f", "0000000000000000000000010000000000000000", &"0".repeat(40)] {
            assert!(parse_id(wrong).is_err(), "{wrong}");
        }
        let signed = format!("{}+1", "0".repeat(38));
        assert!(parse_id(&signed).is_err());
    }
}
