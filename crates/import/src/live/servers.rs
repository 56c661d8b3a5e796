//! The connections to all masters of one side, which take pipelines of commands on any keys.

use bytes::Bytes;
use futures::future::try_join_all;
use resp::Reply;
use topology::{SlotSet, slot_of};

use super::{
    link::{Info, Link, accepted},
    origin::{Layout, Origin},
};

/// A command for the master of a key, or for all masters.
pub(super) struct Routed {
    pub db: u64,
    pub key: Option<Bytes>,
    pub words: Vec<Bytes>,
}

impl Routed {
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

    /// Returns the number of writing commands that the masters have executed.
    pub async fn writes(&mut self) -> anyhow::Result<u64> {
        let is_write = |name: &str| {
            commands::named(&Vec::from_iter(name.split('|').map(str::as_bytes)))
                .is_some_and(|spec| spec.flags.has(commands::flags::flag::WRITE))
        };
        let infos = self.infos("commandstats").await?;
        let calls = infos.iter().flat_map(|info| info.rows("cmdstat_", "calls"));
        Ok(calls.filter(|(name, _)| is_write(name)).map(|(_, calls)| calls).sum())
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
