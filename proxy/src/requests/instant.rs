//! Sends a client's reads of many keys so that they see all groups at one instant.

use std::rc::Rc;

use bytes::Bytes;
use commands::{Merge, Spec, wire, wire::Flags};
use resp::Reply;
use topology::{Feature, SlotSet, slot_of};

use super::{
    args::copy_args,
    gather::merge_replies,
    internal::{Caller, Request, broadcast_merged},
    scope::Scope,
};
use crate::backend_api::{InstantRead, ReplyTarget, Submit, Target};

/// A client whose reads see one instant.
#[derive(Clone)]
pub struct InstantReader {
    backend: Rc<dyn Submit>,
    connection: Rc<dyn ReplyTarget>,
}

impl InstantReader {
    /// Returns `None` if each group may answer by itself: there is only one, or the client has chosen `fast`.
    pub fn of(backend: &Rc<dyn Submit>, caller: Caller, connection: Rc<dyn ReplyTarget>) -> Option<Self> {
        let is_needed = caller.promise.unwrap_or(backend.across_groups()?).is_strict()
            && backend.format().allows(Feature::Instants)
            && caller.flags & wire::FLAG_IMPORT == 0;
        is_needed.then(|| Self { backend: backend.clone(), connection })
    }

    /// Returns the replies of the groups that serve these slots. `request` makes the command for a group's part of them, which
    /// gets further `flags`. `wait` must execute the same read in each group by itself.
    pub async fn read(
        &self,
        (client, slots): (u64, &SlotSet),
        (request, flags): (impl Fn(&SlotSet) -> Request, Flags),
        wait: impl AsyncFn() -> Result<(), Reply>,
    ) -> Result<Vec<Bytes>, Reply> {
        let read = InstantRead {
            client,
            reader: &*self.connection,
            slots,
            command: &|part| request(part).encode(flags),
            wait: &|| Box::pin(wait()),
        };
        self.backend.read_at_instant(read).await
    }

    /// Executes a read of a whole database, such as KEYS. `seed` chooses the group of a random key.
    pub async fn broadcast(
        &self,
        (caller, scope): (Caller, &Scope),
        (spec, args): (&'static Spec, &[&[u8]]),
        (merge, seed): (Merge, u64),
    ) -> Result<Reply, Reply> {
        let request = |part: &SlotSet| Request {
            slots: Some(part.clone()),
            ..Request::new(caller, Target::Slot(slot_of(b"")), spec, copy_args(args))
        };
        let wait = async || match broadcast_merged(&*self.backend, caller, scope, spec, args, merge).await? {
            error if error.starts_with(b"-") => Err(Reply::Raw(error)),
            _ => Ok(()),
        };
        let replies = self.read((caller.client, scope.slots()), (request, 0), wait).await?;
        Ok(Reply::Raw(merge_replies(merge, replies, caller.protocol, seed)))
    }
}
