//! `miraft cluster announce`: shows or changes whether one proxy or every proxy is announced as a master.

use admin::listeners::{Listeners, listed};
use serde::Serialize;
use topology::Command;

use super::{Outcome, Target};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The masters to announce from now on. No key moves.
    masters: Option<Mode>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Mode {
    /// The proxy next to the leader has all slots, and every cluster listener also serves plain clients.
    OneMaster,
    /// The proxies share the slots, and plain clients must use the plain listener.
    AllMasters,
    /// The servers of each group share its slots, and plain clients must use the plain listener.
    NearKeys,
    #[value(skip)]
    ByHand,
}

/// The result, as `--json` prints it.
#[derive(Serialize)]
struct Report {
    announce: Mode,
}

pub(super) async fn run(args: &Args) -> anyhow::Result<Outcome> {
    const NEED_PLAIN: &str = "clients that know nothing of clusters must use the plain listener";
    let admin = super::admin(&args.target)?;
    if let Some(masters) = args.masters {
        let command = match masters {
            Mode::NearKeys => Command::AnnounceNearKeys {},
            _ => Command::Announce { one_master: masters == Mode::OneMaster },
        };
        admin.apply(&command).await?;
    }
    let state = admin.snapshot().await?.state;
    let announce = match (state.slots_by_hand, state.one_master) {
        (true, _) => Mode::ByHand,
        (false, true) => Mode::OneMaster,
        (false, false) if state.spread.is_some() => Mode::NearKeys,
        (false, false) => Mode::AllMasters,
    };
    let listeners = Listeners::of(&state, admin.recent_figures().await.as_ref());
    let mode = match announce {
        Mode::OneMaster => {
            "one-master: every cluster listener serves all keys, to any kind of client".to_owned()
        }
        Mode::AllMasters => format!("all-masters: the proxies share the slots; {NEED_PLAIN}"),
        Mode::NearKeys => format!("near-keys: the servers of each group share its slots; {NEED_PLAIN}"),
        Mode::ByHand => format!("by-hand: CLUSTER commands have assigned the slots; {NEED_PLAIN}"),
    };
    super::print(&args.target, &Report { announce }, || {
        format!(
            "{mode}\ncluster listeners: {}\nplain listeners: {}\n",
            listed(&listeners.cluster),
            listed(&listeners.plain)
        )
    })?;
    Ok(Outcome::Fine)
}
