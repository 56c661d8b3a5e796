//! Answers the requests of proxies for the pieces of long replies. A replica need not lead for that, because a reply never changes.

use bytes::Bytes;
use proto::v1::{BatchReply, JobRequest, Refusal, job_request::Action};

use super::Replica;
use crate::group::{
    jobs::records::{self, Kind},
    queues::Incoming,
};

impl Replica {
    pub fn answer_job_request(&self, request: JobRequest, incoming: Incoming) {
        let JobRequest { id, offset, .. } = request;
        let action = request.action();
        let shared = self.shared.clone();
        let answer = move || {
            match action {
                Action::Read => {
                    return match shared.long_replies.keep(id, true) {
                        Some(spooled) => {
                            spooled.read(offset, shared.settings.slice_bytes).ok().map(Bytes::from)
                        }
                        None => shared
                            .state
                            .lock()
                            .get_once(&records::key_of(id, Kind::Reply, &offset.to_be_bytes()))
                            .ok()?,
                    };
                }
                Action::Keep => _ = shared.long_replies.keep(id, false),
                Action::Release => _ = shared.long_replies.release(id),
                Action::Cancel => {}
            }
            Some(Bytes::new())
        };
        if action == Action::Cancel {
            incoming.sink.cancel(id);
        }
        let blocking = self.machine.blocking();
        tokio::spawn(async move {
            match blocking.run(answer).await.ok().flatten() {
                Some(replies) => {
                    incoming.sink.push(BatchReply { id: incoming.batch.id, replies, ..BatchReply::default() })
                }
                None => incoming.refuse(Refusal::UnknownGroup, 0, 0),
            }
        });
    }
}
