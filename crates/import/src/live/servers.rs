//! The connections to all masters of one side, which take pipelines of commands on any keys.

use anyhow::ensure;
use bytes::Bytes;
use commands::{Spec, flags::flag};
use futures::future::try_join_all;
use resp::Reply;
use topology::{SlotSet, slot_of};

use super::{
    link::{Info, Link, accepted},
    machine::{Position, ReplicationRole, Server, Statistics},
    origin::{Layout, Origin, master_of},
};

/// A command for the master of a key, or for all masters.
pub(super) struct Routed {
    pub db: u64,
    pub key: Option<Bytes>,
    pub words: Vec<Bytes>,
}

impl Routed {
    pub fn is_write(&self) -> bool {
        commands::resolve(&Vec::from_iter(self.words.iter().map(|word| &word[..]))).is_ok_and(is_counted)
    }

    /// Returns a command whose first argument is its key.
    pub fn new(db: u64, name: &'static str, key: &Bytes, rest: &[&str]) -> Self {
        let rest = rest.iter().map(|word| Bytes::copy_from_slice(word.as_bytes()));
        Self {
            db,
            key: Some(key.clone()),
            words: [name.into(), key.clone()].into_iter().chain(rest).collect(),
        }
    }
}

/// Returns true if a command counts as a write. A script does not, because the commands that it calls are counted.
fn is_counted(spec: &Spec) -> bool {
    spec.flags.has(flag::WRITE)
}

/// Returns the number of writing commands that a server has executed, if it counts any command.
fn writes(info: &Info) -> Option<u64> {
    let is_write = |name: &str| {
        commands::named(&Vec::from_iter(name.split('|').map(str::as_bytes))).is_some_and(is_counted)
    };
    let counts = info.rows("cmdstat_", "calls").map(|(name, calls)| if is_write(name) { calls } else { 0 });
    counts.reduce(u64::saturating_add)
}

fn statistics(info: &Info) -> Statistics {
    let of_reset =
        |field| info.rows("cmdstat_config|resetstat", field).next().map_or(0, |(_, number)| number);
    Statistics {
        calls: info.rows("cmdstat_", "calls").map(|(name, calls)| (name.to_owned(), calls)).collect(),
        last_reset: of_reset("calls").wrapping_add(of_reset("usec")),
    }
}

/// Returns the facts about a server at one instant.
pub(super) async fn observe(link: &mut Link) -> anyhow::Result<Server> {
    let info = link.info("all").await?;
    // It would seem to have fewer keys than it has.
    ensure!(info.number("loading") == 0, "{} is loading its data: try again when that has ended", link.name);
    let position = |id: &str, offset| Position { id: info.text(id).to_owned(), offset };
    let is_linked = info.text("master_link_status") == "up";
    Ok(Server {
        address: link.name.clone(),
        // A Miraft cluster forgets no write when a server restarts.
        process: info.0.get("miraft_cluster_id").map_or(info.text("run_id"), String::as_str).to_owned(),
        role: master_of(&info)
            .map_or(ReplicationRole::Master, |master| ReplicationRole::Replica { master, is_linked }),
        position: position("master_replid", info.number("master_repl_offset")),
        previous: info
            .number("second_repl_offset")
            .checked_sub(1)
            .map(|offset| position("master_replid2", offset)),
        has_backlog: info.number("repl_backlog_active") == 1,
        keys: info.keys(),
        libraries: info.number("number_of_libraries"),
        evicted: info.number("evicted_keys"),
        writes: writes(&info),
        statistics: statistics(&info),
    })
}

pub(super) struct Servers(pub Vec<(SlotSet, Link)>);

impl Servers {
    pub async fn of(origin: &Origin, layout: &Layout) -> anyhow::Result<Self> {
        let links = layout
            .masters
            .iter()
            .map(async |master| anyhow::Ok((master.slots.clone(), origin.connect(&master.address).await?)));
        Ok(Self(try_join_all(links).await?))
    }

    pub fn links(&mut self) -> impl Iterator<Item = &mut Link> {
        self.0.iter_mut().map(|(_, link)| link)
    }

    pub async fn infos(&mut self, section: &str) -> anyhow::Result<Vec<Info>> {
        try_join_all(self.links().map(|link| link.info(section))).await
    }

    pub async fn observe(&mut self) -> anyhow::Result<Vec<Server>> {
        try_join_all(self.links().map(observe)).await
    }

    /// Returns the number of writing commands that the masters are known to have executed.
    pub async fn writes(&mut self) -> anyhow::Result<u64> {
        Ok(self.infos("commandstats").await?.iter().filter_map(writes).sum())
    }

    pub async fn call_all(&mut self, words: &[&str]) -> anyhow::Result<Vec<Reply>> {
        try_join_all(self.links().map(|link| link.call(words))).await
    }

    /// Executes the commands, each master's in their order. Returns their replies, which may be error replies.
    pub async fn run(&mut self, commands: &[Routed]) -> anyhow::Result<Vec<Reply>> {
        let of_master = async |(slots, link): &mut (SlotSet, Link)| {
            let is_own = |(_, command): &(usize, &Routed)| {
                command.key.as_ref().is_none_or(|key| slots.contains(slot_of(key)))
            };
            let mut sent = Vec::new();
            for (at, command) in commands.iter().enumerate().filter(is_own) {
                sent.push((at, link.queue_select(command.db)));
                link.connection.queue(&command.words);
            }
            link.send().await?;
            let mut replies = Vec::new();
            for (at, has_selected) in sent {
                if has_selected {
                    accepted(link.reply().await?)?;
                }
                replies.push((at, link.reply().await?));
            }
            anyhow::Ok(replies)
        };
        let mut all = vec![Reply::Null; commands.len()];
        for (at, reply) in try_join_all(self.0.iter_mut().map(of_master)).await?.into_iter().flatten() {
            if !matches!(all[at], Reply::Error(_)) {
                all[at] = reply;
            }
        }
        Ok(all)
    }
}
