//! Sends batches to the cluster as steps, several at a time. Each names the position that it expects and the one that it
//! reaches, so a step that is sent twice or too early has no effect.

use std::collections::VecDeque;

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
    link::{Link, Refused},
    machine::{Note, Position, Source},
    stop,
    work::Work,
};
use crate::printable;

const IN_FLIGHT_MAX: usize = 4;

struct Step {
    from: u64,
    to: u64,
    /// The state of the master's stream after the step.
    source: Option<Source>,
    batch: Batch,
}

pub(super) struct Steps<'a> {
    work: &'a Work,
    /// The names of the position and of its master.
    name: String,
    master: String,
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
    pub fn for_keys(work: &'a Work, kind: &str, master: &str) -> Self {
        Self { verb: b"LOAD", name: format!("{kind}:{master}"), ..Self::for_commands(work, master, 0) }
    }

    /// Returns steps that each take effect at one instant, whichever groups have their keys.
    pub fn for_commands(work: &'a Work, master: &str, committed: u64) -> Self {
        Self {
            work,
            name: format!("stream:{master}"),
            master: master.to_owned(),
            verb: b"APPLY",
            link: None,
            publisher: None,
            unanswered: VecDeque::new(),
            committed,
        }
    }

    /// Goes on after an interrupted load. Empty steps take the place of all that it may have had in flight, which brings the
    /// groups to one position and shuts out those that arrive late.
    pub async fn take_over(&mut self) -> Result<(), Halt> {
        let reached = self.work.cluster.clone().position(&self.name).await?;
        self.committed = reached.saturating_sub(IN_FLIGHT_MAX as u64);
        while self.position() < reached + IN_FLIGHT_MAX as u64 {
            self.send(Batch::default(), self.position() + 1, None).await?;
        }
        self.drain().await
    }

    /// Goes on from the position that the cluster has.
    pub async fn catch_up(&mut self) -> Result<(), Halt> {
        self.committed = self.work.cluster.clone().position(&self.name).await?;
        Ok(())
    }

    /// Returns the position that the last step reaches.
    pub fn position(&self) -> u64 {
        self.unanswered.back().map_or(self.committed, |step| step.to)
    }

    pub fn is_idle(&self) -> bool {
        self.unanswered.is_empty()
    }

    pub async fn send(&mut self, batch: Batch, to: u64, source: Option<Source>) -> Result<(), Halt> {
        self.unanswered.push_back(Step { from: self.position(), to, source, batch });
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
        for Step { from, to, source, batch } in self.unanswered.range(first..) {
            let request = MarkerRequest {
                attempt: self.work.attempt,
                step: Some(marker_request::Step::Advance(ImportStep {
                    name: self.name.clone(),
                    from: *from,
                    to: *to,
                })),
                notes: Note::encode(source.iter().flat_map(|source| {
                    self.work.witness().into_iter().chain([Note::Source(self.master.clone(), source.clone())])
                })),
                is_heartbeat: true,
                replaced_attempt: 0,
            };
            link.connection.queue(&[IMPORT, self.verb, &request.encode_to_vec(), &batch.commands]);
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
                Ok(Reply::Error(text)) => match self.judge(Refused::of(&text)) {
                    // The step may only be too large. If one command is at fault, those before it take effect.
                    Err(Halt::Stop(_)) if self.halve_oldest() => continue,
                    judged => judged?,
                },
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

    /// Replaces the oldest step by its two halves. Returns false if it cannot be divided.
    fn halve_oldest(&mut self) -> bool {
        let Some(Step { from, source: Some(source), batch, .. }) = self.unanswered.front_mut() else {
            return false;
        };
        let Some((batch, middle)) = batch.take_half() else { return false };
        let position = Position { offset: middle.offset, ..source.position.clone() };
        let source = Some(Source { position, db: middle.db, written: Some(middle.offset), ..source.clone() });
        let from = std::mem::replace(from, middle.offset);
        self.unanswered.push_front(Step { from, to: middle.offset, source, batch });
        self.link = None;
        true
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
