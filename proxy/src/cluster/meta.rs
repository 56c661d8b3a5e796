//! Sends changes of the cluster state to meta and waits until they are applied.
//!
//! Each request has an operation id. If a request is repeated after a lost reply, meta returns the outcome of
//! the first attempt. A client that immediately retries a command whose outcome is unknown gets the same id,
//! so the retry is not refused because of what the first attempt did ([`super::unanswered`]).

use std::{cell::RefCell, rc::Rc, time::Duration};

use bytes::Bytes;
use daemon::{
    env::{Entropy, Env},
    meta_client::{MetaClient, Refused},
};
use proto::v1::{ApplyRequest, ApplyResponse};
use resp::Reply;
use tokio::time::{Instant, timeout};
use topology::{Change, Command, LibraryChange, ProxyId, UsersChange, Version};

use super::unanswered::{Unanswered, is_idempotent};
use crate::clients::CLIENT;

/// The timeout for meta's reply. It is longer than meta's own wait for a change to reach all proxies.
const REPLY_TIMEOUT: Duration = Duration::from_millis(4_700);
const APPLY_TIMEOUT_MS: u32 = 4_000;

/// One worker's handle for sending changes to meta. Cheap to clone.
#[derive(Clone)]
pub struct MetaAccess {
    pub(super) client: MetaClient,
    entropy: std::sync::Arc<dyn Entropy>,
    unanswered: Rc<RefCell<Unanswered>>,
}

impl MetaAccess {
    pub fn new(env: &Env, client: MetaClient) -> Self {
        Self { client, entropy: env.entropy.clone(), unanswered: Rc::default() }
    }

    pub fn client(&self) -> &MetaClient {
        &self.client
    }

    /// Applies topology changes on behalf of proxy `at`. Returns one reply for each change, once no proxy
    /// shows an older topology.
    pub async fn change(&self, at: &ProxyId, changes: Vec<Change>) -> Result<Vec<Reply>, Reply> {
        into_replies(self.apply(&Command::Cluster { at: at.clone(), changes }).await?)
    }

    /// Applies a change of ACL users. Returns the cluster state version that contains it, once every proxy
    /// enforces it, or `None` if the change was computed from outdated users.
    pub async fn change_users(&self, change: UsersChange) -> Result<Option<Version>, Reply> {
        let answer = self.apply(&Command::ChangeUsers(change)).await?;
        if answer.error == topology::Refused::UsersChanged.to_string() {
            return Ok(None);
        }
        let version = Version(answer.version);
        into_replies(answer).map(|_| Some(version))
    }

    /// Applies a change of function libraries. Returns once every group has the new libraries in its log.
    pub async fn change_libraries(&self, libraries: LibraryChange) -> Result<(), Reply> {
        into_replies(self.apply(&Command::Libraries { libraries }).await?).map(drop)
    }

    /// Applies an idempotent command that sets a cluster-wide value. Returns the version that contains the value,
    /// once it has taken effect.
    pub async fn set(&self, command: &Command) -> Result<Version, Reply> {
        let request = request_of(command, |_| self.fresh_operation())?;
        let answer = self.send(&request).await?;
        let version = Version(answer.version);
        into_replies(answer).map(|_| version)
    }

    async fn apply(&self, command: &Command) -> Result<ApplyResponse, Reply> {
        let request = request_of(command, |command| self.operation(command))?;
        let answer = self.send(&request).await;
        self.record_outcome(command, request, &answer);
        answer
    }

    /// Records a command's outcome: remembers the operation id of an unanswered command, and forgets the
    /// client's ids after a success.
    fn record_outcome(
        &self,
        command: &Command,
        request: ApplyRequest,
        answer: &Result<ApplyResponse, Reply>,
    ) {
        let mut unanswered = self.unanswered.borrow_mut();
        match answer {
            Ok(answer) if answer.error.is_empty() => unanswered.changed(client()),
            Ok(_) => {}
            Err(_) if is_idempotent(command) => {}
            Err(_) => unanswered.remember(client(), request, Instant::now()),
        }
    }

    async fn send(&self, request: &ApplyRequest) -> Result<ApplyResponse, Reply> {
        with_timeout(self.client.admin(|mut admin| {
            let request = request.clone();
            async move { admin.apply(request).await }
        }))
        .await
    }

    /// Returns the operation id of the client's recent unanswered attempt at the same command, or else a new
    /// id.
    fn operation(&self, command: &Bytes) -> String {
        let known = self.unanswered.borrow_mut().take(client(), command, Instant::now());
        known.unwrap_or_else(|| self.fresh_operation())
    }

    fn fresh_operation(&self) -> String {
        format!("{:016x}{:016x}", self.entropy.next_u64(), self.entropy.next_u64())
    }
}

/// Returns the id of the client on whose behalf the current task calls meta, or 0 for the proxy itself.
fn client() -> u64 {
    CLIENT.try_get().unwrap_or(0)
}

fn request_of(command: &Command, operation: impl FnOnce(&Bytes) -> String) -> Result<ApplyRequest, Reply> {
    let command = serde_json::to_vec(command).map_err(|_| Reply::error("ERR the change has no JSON form"))?;
    let command = Bytes::from(command);
    Ok(ApplyRequest {
        operation_id: operation(&command),
        command,
        timeout_ms: APPLY_TIMEOUT_MS,
        is_by_node: true,
    })
}

/// Awaits a call to meta. Turns a refusal or a timeout into an error reply that says whether the change may
/// still take effect.
pub async fn with_timeout<T>(ask: impl Future<Output = Result<T, Refused>>) -> Result<T, Reply> {
    match timeout(REPLY_TIMEOUT, ask).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(refused)) => Err(Reply::error(format!("ERR {refused}"))),
        Err(_) => Err(Reply::error(
            "ERR The change is not confirmed: meta did not answer in time. It may take effect yet; try again",
        )),
    }
}

fn into_replies(answer: ApplyResponse) -> Result<Vec<Reply>, Reply> {
    if !answer.error.is_empty() {
        return Err(Reply::error(answer.error));
    }
    let replies = answer.replies.into_iter();
    Ok(replies
        .map(|reply| if reply.is_error { Reply::error(reply.text) } else { simple(reply.text) })
        .collect())
}

/// Converts the text of a successful change into a RESP status reply.
pub fn simple(text: String) -> Reply {
    if text == "OK" { Reply::OK } else { Reply::Status(text.into()) }
}

#[cfg(test)]
mod tests {
    use topology::{RestorePolicy, SlotSet};

    use super::*;

    /// Simulates one request for a change and returns its operation id.
    fn ask(access: &MetaAccess, command: &Command, answered: bool) -> String {
        let request = request_of(command, |text| access.operation(text)).unwrap();
        let id = request.operation_id.clone();
        let answer = if answered { Ok(ApplyResponse::default()) } else { Err(Reply::error("ERR")) };
        access.record_outcome(command, request, &answer);
        id
    }

    fn access() -> MetaAccess {
        MetaAccess::new(&Env::real(), MetaClient::new(Env::real(), Vec::new()))
    }

    // covers: T5
    #[test]
    fn only_an_immediate_retry_is_the_same_operation() {
        let access = access();
        let slots = Change::AddSlots { slots: SlotSet::all() };
        let add = Command::Cluster { at: ProxyId::of_address("h", 1), changes: vec![slots] };
        let bump = Command::Cluster { at: ProxyId::of_address("h", 1), changes: vec![Change::BumpEpoch] };
        let first = ask(&access, &add, false);
        ask(&access, &bump, false);
        assert_eq!(ask(&access, &add, false), first);
        assert_eq!(ask(&access, &add, true), first);
        let second = ask(&access, &add, false);
        assert_ne!(second, first);
        ask(&access, &bump, true);
        assert_ne!(ask(&access, &add, false), second, "something was changed between them");
    }

    #[test]
    fn operation_ids_are_not_shared_between_clients() {
        let access = access();
        let change = LibraryChange::Delete { name: "lib".to_owned(), joins: false };
        let delete = Command::Libraries { libraries: change };
        let ask_as = |client: u64| CLIENT.sync_scope(client, || ask(&access, &delete, false));
        let first = ask_as(1);
        assert_ne!(ask_as(2), first);
        assert_eq!(ask_as(1), first);
    }

    #[test]
    fn a_flush_is_never_answered_by_an_older_one() {
        let access = access();
        for libraries in [
            LibraryChange::Flush,
            LibraryChange::Restore { libraries: Vec::new(), policy: RestorePolicy::Flush },
        ] {
            let flush = Command::Libraries { libraries };
            assert_ne!(ask(&access, &flush, false), ask(&access, &flush, false));
        }
    }
}
