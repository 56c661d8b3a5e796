//! The periodic work for jobs: the signs of their progress, the notices of their scripts, and the removal of unused replies.

use std::time::Duration;

use commands::{Id, functions, wire};
use proto::v1::{OwnScript, RunningScript};
use resp::Reply;
use tokio::time::Instant;

use super::{
    Evaluator,
    jobs::{Remainder, Remains, Uncommitted},
    suspended::respond_to_urgent,
};
use crate::group::{
    execution::{Ended, scripts::busy},
    jobs,
    queues::Incoming,
    schedule::Wait,
};

impl Evaluator {
    pub(super) fn tick_jobs(&mut self) {
        self.remove_stored_replies(self.shared.settings.session_idle);
        if self.jobs.is_empty() {
            return;
        }
        self.jobs.is_due = true;
        self.cancel_unawaited_jobs();
        // The batches of jobs, and those that wait for their keys, keep their deadlines ahead of them.
        self.progress.executed(Duration::ZERO, true);
        if !self.pending.holds().is_empty() || self.pending.loans().home().has_job_loans() {
            self.pending.loans().note_long_round();
        }
        self.fail_jobs_of_silent_lenders();
        for (job, session, script) in
            Vec::from_iter(self.scripts_of_jobs().map(|(job, it)| (job.link.id, job.session, it)))
        {
            let ran = script.begun.elapsed();
            let waiting = self.pending.loans().runs_behind(job);
            self.refuse_runs_behind_script(waiting, ran, script.is_function);
            self.announce_script_of_job(job, ran, script.is_function);
            let Some(incoming) = self.table.get(Wait::Job, session) else { continue };
            incoming.sink.push_running(RunningScript {
                group: self.shared.group.0,
                ran_ms: ran.as_millis() as u64,
                function: script.is_function,
                over: false,
                own: Some(OwnScript { batch: incoming.batch.id, command: 0, name: script.name }),
                is_job: true,
            });
        }
    }

    fn fail_jobs_of_silent_lenders(&mut self) {
        for job in &mut self.jobs.uncommitted {
            let Some(incoming) = self.table.get(Wait::Job, job.session) else { continue };
            let wait = Duration::from_millis(incoming.batch.queue_wait_ms);
            if let Some(error) = self.pending.loans().failure_of_job(job.link.id, wait, Instant::now()) {
                job.ended = Some(Ended::LacksLender(error));
            }
        }
    }

    /// Deletes the long replies of writes that no proxy has asked for within this time.
    pub(super) fn remove_stored_replies(&mut self, unneeded_for: Duration) {
        for job in self.shared.long_replies.take_stored(unneeded_for) {
            self.jobs.remainders.push_back(Remainder { job, after: 0, remains: Remains::Reply });
            self.jobs.is_due = true;
        }
    }

    /// Deletes the spools that nobody reads, which a replica also has after it has led.
    pub(super) fn remove_unused_spools(&self) {
        let unused = self.shared.long_replies.take_unused_spools(self.shared.node.disk_space.is_used_up());
        if !unused.is_empty() {
            // Closing a long file takes time.
            let blocking = self.machine.blocking();
            tokio::spawn(async move { blocking.run(|| drop(unused)).await });
        }
    }

    fn scripts_of_jobs(&self) -> impl Iterator<Item = (&Uncommitted, jobs::RunningScript)> {
        self.jobs.uncommitted.iter().filter_map(|job| Some((job, job.link.script.lock().clone()?)))
    }

    /// Answers SCRIPT KILL, FUNCTION KILL or FUNCTION STATS for the oldest script that runs as a job. Returns false if there is none.
    pub(super) fn answer_for_job(&self, incoming: &Incoming) -> bool {
        if self.jobs.uncommitted.is_empty() || !incoming.is_urgent() {
            return false;
        }
        let Some(Ok(command)) = wire::commands(&incoming.batch.commands).next() else { return false };
        let kills_function = command
            .args
            .first()
            .filter(|_| command.id == Id::StopScript as u16)
            .map(|kind| *kind == b"function");
        let rank = |script: &jobs::RunningScript| (kills_function == Some(!script.is_function), script.begun);
        let Some((job, script)) = self.scripts_of_jobs().min_by_key(|(_, script)| rank(script)) else {
            return false;
        };
        let reply = match kills_function {
            Some(is_function) if is_function == script.is_function => {
                job.link.kill_script();
                Reply::OK
            }
            Some(_) => busy(script.is_function),
            None => {
                let ran_ms = script.begun.elapsed().as_millis() as u64;
                self.executor.scripts().stats(functions::running_script(&script.name, &script.words, ran_ms))
            }
        };
        respond_to_urgent(incoming, &reply);
        true
    }
}
