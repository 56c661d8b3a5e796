//! Runs commands on a whole namespace, such as HGETALL. Each group executes the command on its own shards. A
//! group that has lost some of them replies TRYAGAIN, and its shards are retried with a newer topology. So
//! each shard is processed exactly once, but the command is not atomic across groups.

use std::{rc::Rc, time::Duration};

use bytes::Bytes;
use commands::{
    CommandError, Spec,
    error::NamespaceError,
    namespace::{Join, TASK, encode_shards, joined},
};
use resp::Reply;
use tokio::time::{Instant, sleep};
use topology::{GroupId, Namespaces, Slot, namespace::shards, slot_of};

use crate::{
    backend_api::{Answer, RouteError, Submit, Target},
    command::Front,
    connection::Call,
    requests::internal::{Asker, Question, ask_this, malformed},
};

/// The time for which shards are retried while the proxy and a group disagree about the topology.
const PATIENCE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(20);

pub fn run(front: &mut Front, rules: &Namespaces, args: &[&[u8]], call: Call, join: Join) {
    if call.spec.is_write() {
        shards().for_each(|shard| front.session.written.note(Target::Slot(shard)));
    }
    let questions: Vec<_> = match call.spec.key_positions(args).count() {
        // With several keys, each key is executed as a separate command.
        2.. => args.iter().map(|key| Asking::new(front, rules, &[key], call.spec, join)).collect(),
        _ => vec![Asking::new(front, rules, args, call.spec, join)],
    };
    let token = front.open(call);
    front.hold_changes(token);
    front.conn.run_later(token, front.session.protocol, async move {
        let mut replies = Vec::with_capacity(questions.len());
        for question in questions {
            match question.finish().await {
                Ok(reply) => replies.push(reply),
                Err(error) => return error.into(),
            }
        }
        // A single key's reply is returned as it is; the counts of several keys are summed.
        if replies.len() == 1 { replies.remove(0) } else { joined(Join::Sum, replies) }
    });
}

/// A command on one key whose requests to the groups are in flight.
struct Asking {
    backend: Rc<dyn Submit>,
    asker: Asker,
    spec: &'static Spec,
    args: Vec<Bytes>,
    join: Join,
    asked: Vec<(Vec<Slot>, Answer)>,
}

impl Asking {
    /// Sends the command immediately, so that it stays in order with the client's earlier commands.
    fn new(front: &Front, rules: &Namespaces, args: &[&[u8]], spec: &'static Spec, join: Join) -> Self {
        let backend = front.conn.worker.backend.clone();
        let args = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        let mut asking = Self { backend, asker: front.asker(), spec, args, join, asked: Vec::new() };
        let name = spec.key_positions(&asking.arg_slices()).next().map(|at| asking.args[at].clone());
        let name = name.unwrap_or_default();
        match rules.phase_of(&name) {
            Some(_) => asking.send(shards().collect()),
            None => {
                let (target, args) = (Target::Slot(slot_of(&name)), asking.args.clone());
                let question = Question::new(asking.asker, target, spec, args);
                let answer = ask_this(&*asking.backend, &question, 0);
                asking.asked.push((Vec::new(), Box::pin(answer)));
            }
        }
        asking
    }

    fn arg_slices(&self) -> Vec<&[u8]> {
        self.args.iter().map(|arg| &arg[..]).collect()
    }

    /// Sends one request per group, naming that group's shards. Shards that no group serves share one more
    /// request.
    fn send(&mut self, shards: Vec<Slot>) {
        let mut parts: Vec<(Option<GroupId>, Vec<Slot>)> = Vec::new();
        for slot in shards {
            let group = self.backend.group_of(slot);
            match parts.iter_mut().find(|(known, _)| *known == group) {
                Some((_, slots)) => slots.push(slot),
                None => parts.push((group, vec![slot])),
            }
        }
        let spec = TASK.spec();
        for (_, slots) in parts {
            let mut args = vec![Bytes::from(encode_shards(&slots)), super::id_of(self.spec)];
            args.extend_from_slice(&self.args);
            let (target, writes) = (Target::Slot(slots[0]), self.spec.is_write());
            let question = Question { writes, ..Question::new(self.asker, target, spec, args) };
            self.asked.push((slots, Box::pin(ask_this(&*self.backend, &question, self.asker.flags))));
        }
    }

    async fn finish(mut self) -> Result<Reply, RouteError> {
        let deadline = Instant::now() + PATIENCE;
        let mut replies = Vec::new();
        loop {
            let mut left = Vec::new();
            for (slots, answer) in std::mem::take(&mut self.asked) {
                let bytes = answer.await?;
                if !slots.is_empty() && bytes.starts_with(b"-TRYAGAIN") {
                    left.extend(slots);
                    continue;
                }
                let reply = resp::parse(&bytes, self.asker.protocol).ok().flatten();
                replies.push(reply.map_or_else(malformed, |(reply, _)| reply));
            }
            if left.is_empty() {
                return Ok(joined(self.join, replies));
            }
            if Instant::now() >= deadline {
                return Ok(CommandError::from(NamespaceError::Changing).into());
            }
            sleep(PAUSE).await;
            left.sort_unstable();
            self.send(left);
        }
    }
}
