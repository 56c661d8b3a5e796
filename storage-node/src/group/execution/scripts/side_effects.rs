//! The effects of a script other than writes: its messages, and what the proxy receives with the batch's reply.

use bytes::Bytes;
use commands::Spec;
use proto::v1::{Aside, AuditedCall, CalledCommand, CalledError, DeniedCall, Publication, ShownCall};
use resp::Reply;
use scripting::{CallStats, CommandCalls};

use super::authorization::DENIED_MAX;

/// The most bytes of messages that one script may publish. Further messages are refused.
const PUBLISHED_BYTES_MAX: usize = 16 << 20;

/// The most bytes of one script's calls that are reported for MONITOR.
const SHOWN_BYTES_MAX: usize = 1 << 20;

/// The most bytes of one script's writes and denied calls that are reported for the audit trail, and separately of its other calls.
const AUDITED_BYTES_MAX: usize = 256 << 10;

/// The side effects of a script other than writes: published messages, call statistics, calls for MONITOR and
/// the audit trail, and ACL denials.
#[derive(Default)]
pub struct SideEffects {
    published: Vec<Publication>,
    published_bytes: usize,
    pub call_stats: CallStats,
    shown: Vec<ShownCall>,
    shown_bytes: usize,
    denied: Vec<DeniedCall>,
    audited: Vec<AuditedCall>,
    /// The bytes of the writes and denied calls in `audited`, and those of the other calls.
    audited_bytes: [usize; 2],
}

impl SideEffects {
    /// Records a published message. Returns false if the script has exceeded its limit of message bytes.
    pub fn publish(&mut self, message: Publication) -> bool {
        let bytes = size_of::<Publication>() + message.channel.len() + message.payload.len();
        let has_room = self.published_bytes + bytes <= PUBLISHED_BYTES_MAX;
        if has_room {
            self.published_bytes += bytes;
            self.published.push(message);
        }
        has_room
    }

    /// Records ACL denials, as many as the limit for one script allows.
    pub fn deny(&mut self, denied: Vec<DeniedCall>) {
        let allowed = DENIED_MAX.saturating_sub(self.denied.len());
        self.denied.extend(denied.into_iter().take(allowed));
    }

    /// Records a call of the script for MONITOR, unless the script has exceeded its limit of such bytes.
    pub fn show(&mut self, db: u8, argv: &[&[u8]]) {
        self.shown_bytes += size_of::<ShownCall>() + argv.iter().map(|word| word.len()).sum::<usize>();
        if self.shown_bytes <= SHOWN_BYTES_MAX {
            let words = argv.iter().map(|word| Bytes::copy_from_slice(word)).collect();
            self.shown.push(ShownCall { db: db.into(), words });
        }
    }

    /// Records a call of the script for the audit trail, or counts it if the script has exceeded its limit of such bytes. A write
    /// is left out unless a key matches one of the `patterns`.
    pub fn audit(&mut self, (db, spec, args): (u8, &Spec, &[&[u8]]), reply: &Reply, patterns: &[u8]) {
        let is_chosen =
            |key: &&[u8]| patterns.split(|byte| *byte == b' ').any(|it| commands::glob::matches(it, key));
        let words = match spec.is_administrative() {
            true => args.to_vec(),
            false => spec.key_positions(args).map(|at| args[at]).filter(is_chosen).collect(),
        };
        if words.is_empty() && !spec.is_administrative() {
            return;
        }
        let error =
            if let Reply::Error(text) = reply { text.split(|byte| *byte == b' ').next() } else { None };
        let bytes =
            &mut self.audited_bytes[usize::from(spec.is_administrative() && error != Some(b"NOPERM"))];
        let is_full = *bytes > AUDITED_BYTES_MAX;
        *bytes += size_of::<AuditedCall>()
            + words.iter().map(|word| size_of::<Bytes>() + word.len()).sum::<usize>();
        if let Some(last) = self.audited.last_mut().filter(|_| is_full) {
            last.omitted += 1;
            return;
        }
        self.audited.push(AuditedCall {
            db: db.into(),
            id: spec.id as u32,
            words: words.into_iter().map(Bytes::copy_from_slice).collect(),
            error: Bytes::copy_from_slice(error.unwrap_or_default()),
            ..AuditedCall::default()
        });
    }

    /// Adds the side effects to the batch's reply, except for the messages, which it returns.
    pub fn report(self, batch: &mut Aside) -> Vec<Publication> {
        let Self { published, call_stats: CallStats { commands, errors }, shown, denied, audited, .. } = self;
        for CommandCalls { id, calls, rejected, failed } in commands {
            match batch.called.iter_mut().find(|sum| sum.id == id as u32) {
                Some(sum) => {
                    sum.calls += calls;
                    sum.rejected += rejected;
                    sum.failed += failed;
                }
                None => batch.called.push(CalledCommand { id: id as u32, calls, rejected, failed }),
            }
        }
        batch.errors.extend(errors.into_iter().map(|(code, count)| CalledError { code: code.into(), count }));
        batch.shown.extend(shown);
        batch.denied.extend(denied);
        batch.audited.extend(audited);
        published
    }
}
