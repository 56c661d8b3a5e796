//! Sends batches to the cluster as steps, several at a time. Each names the position that it expects and the one that it
//! reaches, so a step that is sent twice or too early has no effect.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use commands::wire;
use prost::Message as _;
use proto::v1::{ImportStep, MarkerRequest, marker_request};
use resp::Reply;
use tokio::time::sleep;

use super::{
    Halt,
    batch::Batch,
    cluster::{IMPORT, RETRY_PAUSE},
    job::Work,
    link::{Link, Refused},
    stop,
};
use crate::printable;

const IN_FLIGHT_MAX: usize = 4;

struct Step {
    request: Vec<u8>,
    batch: Batch,
    to: u64,
}

pub(super) struct Steps<'a> {
    work: &'a Work,
    name: String,
    /// The subcommand of MIRAFT.IMPORT that takes the steps.
    verb: &'static [u8],
    /// The connection on which the unanswered steps were sent, and the one for messages.
    link: Option<Link>,
    publisher: Option<Link>,
    unanswered: VecDeque<Step>,
    pub committed: u64,
}

impl<'a> Steps<'a> {
    /// Returns the steps of a load, whose commands each go to the group of their one key.
    pub fn for_keys(work: &'a Work, name: String) -> Self {
        Self { verb: b"LOAD", ..Self::for_commands(work, name, 0) }
    }

    /// Returns steps that each take effect at one instant, whichever groups have their keys.
    pub fn for_commands(work: &'a Work, name: String, committed: u64) -> Self {
        Self {
            work,
            name,
            verb: b"APPLY",
            link: None,
            publisher: None,
            unanswered: VecDeque::new(),
            committed,
        }
    }

    /// Returns the position that the last step reaches.
    pub fn position(&self) -> u64 {
        self.unanswered.back().map_or(self.committed, |step| step.to)
    }

    pub fn is_idle(&self) -> bool {
        self.unanswered.is_empty()
    }

    pub async fn send(&mut self, batch: Batch, to: u64, notes: HashMap<String, Bytes>) -> Result<(), Halt> {
        let step = Some(marker_request::Step::Advance(ImportStep {
            name: self.name.clone(),
            from: self.position(),
            to,
        }));
        let request =
            MarkerRequest { attempt: self.work.attempt, step, notes, is_heartbeat: true }.encode_to_vec();
        self.unanswered.push_back(Step { request, batch, to });
        // A failure shows when the replies are read.
        _ = self.write(self.unanswered.len() - 1).await;
        while self.unanswered.len() >= IN_FLIGHT_MAX {
            self.settle().await?;
        }
        Ok(())
    }

    /// Sends the steps from the index `first` on, or all of them on a new connection.
    async fn write(&mut self, first: usize) -> anyhow::Result<()> {
        let (mut link, first) = match self.link.take() {
            Some(link) => (link, first),
            None => (self.work.cluster.open().await?, 0),
        };
        for Step { request, batch, .. } in self.unanswered.range(first..) {
            link.connection.queue(&[IMPORT, self.verb, request, &batch.commands]);
        }
        link.send().await.map(|()| self.link = Some(link))
    }

    /// Waits until the oldest step is committed, for as long as the cluster cannot take it.
    pub async fn settle(&mut self) -> Result<(), Halt> {
        let mut was_hindered = false;
        while !self.unanswered.is_empty() {
            let reply = async {
                self.write(self.unanswered.len()).await?;
                self.link.as_mut().expect("the steps were sent").reply().await
            };
            let hindrance = match reply.await {
                Ok(Reply::Error(text)) => self.judge(Refused::of(&text))?,
                Ok(_) => break,
                Err(error) => format!("{error:#}"),
            };
            self.work.progress.hinder(format!(
                "the cluster does not take the origin's data now ({hindrance}), which is tried again"
            ));
            (self.link, was_hindered) = (None, true);
            sleep(RETRY_PAUSE).await;
        }
        if was_hindered {
            self.work.progress.go_on();
        }
        let Some(Step { batch, to, .. }) = self.unanswered.pop_front() else { return Ok(()) };
        self.committed = to;
        if !batch.messages.is_empty()
            && let Err(error) = self.publish(&batch.messages).await
        {
            tracing::warn!("messages of the origin may not have been published: {error:#}");
        }
        Ok(())
    }

    pub async fn drain(&mut self) -> Result<(), Halt> {
        while !self.is_idle() {
            self.settle().await?;
        }
        Ok(())
    }

    /// Returns the text of a refusal that may pass, and otherwise ends the job.
    fn judge(&self, refused: Refused) -> Result<String, Halt> {
        if refused.is_passing() {
            return Ok(refused.0);
        }
        let Some((at, cause)) = refused.0.strip_prefix("FAILED ").and_then(|rest| rest.split_once(' '))
        else {
            return match refused.code() {
                "REPLACED" => Err(Halt::Replaced),
                _ => stop(format!(
                    "the cluster refuses the origin's data ({refused}): give it more memory, or leave the largest keys out with --skip-keys"
                )),
            };
        };
        let failed =
            at.parse().ok().and_then(|at| wire::commands(&self.unanswered[0].batch.commands).nth(at)?.ok());
        let named = failed.and_then(|command| {
            let spec = commands::by_id(command.id)?;
            Some((
                spec.full_name,
                spec.key_positions(&command.args)
                    .next()
                    .map_or_else(String::new, |at| printable(command.args[at])),
            ))
        });
        let (name, key) = named.unwrap_or_default();
        stop(format!(
            "the origin's {name} of \"{key}\" fails here ({cause}): leave that key out with --skip-keys"
        ))
    }

    async fn publish(&mut self, messages: &[Vec<Bytes>]) -> anyhow::Result<()> {
        let mut link = match self.publisher.take() {
            Some(link) => link,
            None => self.work.cluster.open().await?,
        };
        messages.iter().for_each(|words| link.connection.queue(words));
        link.send().await?;
        for _ in messages {
            link.reply().await?;
        }
        self.publisher = Some(link);
        Ok(())
    }
}
