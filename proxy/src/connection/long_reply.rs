//! Writes a long reply piece by piece, as its client reads it.

use std::rc::Rc;

use bytes::Bytes;
use commands::flags::flag;
use futures::{StreamExt as _, future::join};

use super::Connection;
use crate::{
    backend_api::{LongReply, ReplyTarget as _, RouteError},
    settings::Number,
};

const LOST: RouteError =
    RouteError::ClusterDown("The long reply was lost with its server: send the command again");

impl Connection {
    /// Begins to write the reply of `token`. No push message may come between its pieces.
    pub(super) fn begin_long_reply(&self, token: u64, reply: LongReply) {
        let Some(me) = self.me.upgrade() else { return };
        let limit = self.worker.shared.settings.limit(Number::OutputBytesMax);
        if reply.length > limit {
            return self.close_for_output(limit);
        }
        let call = self.output.borrow_mut().expect_parts(token, reply.length);
        self.long_replies.update(|count| count + 1);
        self.spawn(async move {
            let length = reply.length;
            let written = if call.is_some() { me.write_pieces(token, reply).await } else { length };
            me.long_replies.update(|count| count - 1);
            if written == 0 {
                let only_reads = call.is_some_and(|call| call.spec.flags.has(flag::READONLY));
me.reply(token, Err(if only_reads { LOST } else { RouteError::Unknown }));
            } else if written < length && !me.is_disconnected() {
                tracing::warn!(client = %me.info.peer, "closed a client, because the rest of its long reply was lost with a server");
                return me.info.kill();
            } else {
                me.complete(token, Bytes::new(), length);
            }
            me.wake();
        });
    }

    /// Returns the number of bytes that it has written.
    async fn write_pieces(self: &Rc<Self>, token: u64, LongReply { mut pieces, .. }: LongReply) -> usize {
        while self.output.borrow().first_token() < token && !self.is_disconnected() {
            self.drained.notified().await;
        }
        let mut written = 0;
        let mut next = if self.is_disconnected() { None } else { pieces.next().await };
        while let Some(piece) = next.filter(|_| !self.is_disconnected()) {
            ((), next) = join(self.write_part(&piece), pieces.next()).await;
            written += piece.len();
        }
        written
    }
}
