//! Forwards a transaction that has only key commands like any other command, so that the client's later commands need not
//! wait for it, and can share its log entry.

use std::rc::Rc;

use bytes::Bytes;
use commands::{Spec, wire};

use crate::{
    backend_api::{ReplyTarget, RouteError, Sink},
    connection::{ClientContext, Connection},
    requests::{
        args::client_args,
        internal::{Request, submit_request},
    },
    stats::error_in,
    worker::Call,
};

/// The recipient of a transaction's reply, which records its commands and passes the reply on.
struct Piped {
    conn: Rc<Connection>,
    specs: Vec<&'static Spec>,
    commands: Bytes,
    exec: Call,
}

/// Sends `request`, the transaction of the encoded `commands`, which have these `specs`.
pub(super) fn send(
    ctx: &ClientContext,
    request: &Request,
    specs: Vec<&'static Spec>,
    commands: Bytes,
    exec: Call,
) {
    let token = ctx.reserve_reply(exec);
    let to = Rc::new(Piped { conn: ctx.conn.clone(), specs, commands, exec });
    submit_request(&*ctx.worker.backend, request, 0, Sink::new(to, token, ctx.conn.info.id));
}

impl ReplyTarget for Piped {
    fn reply(&self, token: u64, result: Result<Bytes, RouteError>) -> bool {
        let replies = result.as_ref().ok().and_then(resp::items).unwrap_or_default();
        let duration_us = self.conn.worker.shared.now_us().saturating_sub(self.exec.started_us);
        for ((&spec, reply), command) in
            self.specs.iter().zip(replies).zip(wire::commands(&self.commands).map_while(Result::ok))
        {
            record(
                &self.conn,
                Call { spec, ..self.exec },
                &client_args(&command),
                duration_us,
                (reply.len(), error_in(&reply)),
            );
        }
        self.conn.reply(token, result)
    }

    fn takes_busy(&self) -> bool {
        true
    }

    fn flush(self: Rc<Self>) {
        self.conn.clone().flush();
    }
}

/// Records a command of a transaction in the statistics, given the length of its reply and its error.
pub(super) fn record(
    conn: &Connection,
    call: Call,
    args: &[&[u8]],
    duration_us: u64,
    (bytes, error): (usize, Option<&[u8]>),
) {
    let recorder = &conn.worker.recorder;
    recorder.executed(call.spec, duration_us, error);
    if let Some(sample) = conn.worker.shared.stats.hot_keys.sample(call.spec, args) {
        recorder.record_keys(&sample, duration_us, bytes);
    }
    if recorder.is_slow(duration_us) {
        recorder.log_slow(&conn.info, call, duration_us, || Some(recorder.save(call.spec, args)));
    }
}
