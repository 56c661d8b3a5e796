//! Runs scripts and functions that declare no keys on the plain listener, where they may access any key as on
//! a standalone Redis. The script starts in one group. If its first key belongs to another group, it is
//! aborted without effects and run again there.

use bytes::Bytes;
use commands::{
    GroupCommand, ScriptCommand,
    wire::{self, FLAG_TRY},
};
use resp::Reply;
use topology::slot_of;

use crate::{
    backend_api::{RouteError, Target},
    clients::Side,
    command::Front,
    connection::{Call, Rest},
    requests::{
        internal::{Question, ask_this},
        script_cache::digest,
    },
    worker::Worker,
};

/// Executes a script call that declares no keys. Returns false if the call needs no special handling and is
/// routed normally.
pub fn run(front: &mut Front, args: &[&[u8]], call: Call) -> bool {
    let has_keys = call.spec.key_positions(args).next().is_some();
    // With only one group, the script cannot start in the wrong one, so the normal pipelined path is used.
    if front.session.side == Side::Cluster || has_keys || front.conn.worker.backend.groups().len() == 1 {
        return false;
    }
    let args = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
    let mut question = Question::new(front.asker(), Target::Slot(slot_of(b"")), call.spec, args);
    let worker = front.conn.worker.clone();
    let token = front.open(call);
    front.hold_changes(token);
    // The client's later commands wait for the script, because they may use the same keys.
    front.conn.run_then(token, async move {
        let mut answer = ask(&worker, &question, FLAG_TRY).await;
        if let Some(slot) = answer.as_ref().ok().and_then(|reply| wire::read_elsewhere(reply)) {
            question.target = Target::Slot(slot);
            answer = ask(&worker, &question, 0).await;
        }
        let rest: Rest = Box::new(move |front| {
            if question.writes {
                front.session.written.note(question.target);
            }
            answer.map_or_else(Reply::from, Reply::Raw)
        });
        rest
    });
    true
}

/// Sends the script call to its slot's group. For EVALSHA, first copies the script there if the group may
/// lack it.
async fn ask(worker: &Worker, question: &Question, flags: u8) -> Result<Bytes, RouteError> {
    if let Some(GroupCommand::Script(ScriptCommand::EvalSha)) = question.spec.group_command()
        && let Target::Slot(slot) = question.target
        && let (Some(group), Some(digest)) = (worker.backend.group_of(slot), digest(&question.args[0]))
        && !worker.scripts.has(group, &digest)
    {
        worker.scripts.bring(&*worker.backend, question.asker, group, vec![digest]).await;
    }
    let answer = ask_this(&*worker.backend, question, flags).await;
    if answer.as_ref().is_ok_and(|reply| reply.starts_with(b"-NOSCRIPT")) {
        worker.scripts.forget();
    }
    answer
}
