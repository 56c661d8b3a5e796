//! WAIT and WAITAOF: reports how many replicas have a given log entry.

use commands::{Args, replication::Progress, wire::WireCommand};
use resp::Reply;

use super::{Evaluated, Execution};

impl<'e> Execution<'e> {
    /// Handles the internal command that implements WAIT. Without an argument, replies OK once all earlier
    /// commands are committed. With a log index, replies which replicas have that entry; 0 stands for the
    /// last applied entry, which covers all earlier replies.
    pub(super) fn replication(&self, command: &WireCommand<'_>) -> Evaluated {
        if command.args.is_empty() {
            return (Ok(Reply::OK), self.pending.latest_entry());
        }
        let index = Args::new(&command.args).int(0).map(|index| u64::try_from(index).unwrap_or(0));
        (index.map(|index| self.progress(index)().to_reply()), 0)
    }

    /// Returns a function that reports which replicas have the entry at `index`; 0 stands for the last
    /// applied entry.
    pub(super) fn progress(&self, index: u64) -> impl Fn() -> Progress + use<'e> {
        let index = if index == 0 { self.state.applied.index() } else { index };
        let raft = self.raft;
        let durable = self.shared.settings.durable;
        move || {
            let metrics = raft_rocks::metrics(raft);
            let matched = metrics.replication.unwrap_or_default();
            let has = |id: &u64| matched.get(id).and_then(Option::as_ref).is_some_and(|at| at.index >= index);
            let others = matched.keys().filter(|&id| *id != metrics.id && has(id)).count();
            Progress { index, replicas: others as u64, local: has(&metrics.id), durable }
        }
    }
}
