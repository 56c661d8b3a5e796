//! Changes ACL users for the whole cluster by compare-and-set: a change is computed from the current users,
//! meta refuses it if another change came first, and it is then computed again.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use acl::{DEFAULT, User};
use bytes::Bytes;
use commands::Spec;
use resp::Reply;
use tokio::time::{Instant, timeout_at};
use topology::UsersChange;

use crate::{clients::ClientInfo, cluster::Cluster, users::UserTable, worker::Shared};

/// The maximum number of attempts of one change of users that keeps losing to concurrent changes.
const ATTEMPTS: usize = 20;
/// The timeout of one change of users, over all its attempts.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A set of ACL users to create, replace or delete in one step.
#[derive(Debug, Default)]
pub struct UserEdit {
    /// The new definition of each affected user, by name; `None` deletes the user.
    pub users: BTreeMap<Bytes, Option<User>>,
    /// True if the listed users replace all existing ones (ACL LOAD). All but the default user then count as
    /// newly created.
    pub replace_all: bool,
}

/// Changes ACL users through meta, on behalf of a client or of the proxy itself.
#[derive(Clone)]
pub struct UserEditor {
    shared: Arc<Shared>,
    cluster: Cluster,
    author: Option<Author>,
}

/// The client that changes users, and the command that it sent to do so.
type Author = (Arc<ClientInfo>, &'static Spec);

impl UserEditor {
    pub fn new(shared: Arc<Shared>, cluster: Cluster, author: Option<Author>) -> Self {
        Self { shared, cluster, author }
    }

    /// Applies the change that `edit` computes from the current users, and returns `edit`'s result once every
    /// proxy enforces the change. If `edit` changes nothing, returns as soon as the users it saw are known to
    /// be current.
    pub async fn change<T>(
        &self,
        edit: impl Fn(&UserTable) -> Result<(Option<UserEdit>, T), Reply>,
    ) -> Result<T, Reply> {
        let deadline = Instant::now() + TIMEOUT;
        for _ in 0..ATTEMPTS {
            self.cluster.await_lease_before_change().await?;
            if let Some((client, spec)) = &self.author {
                super::check_current(&self.shared, client, spec)?;
            }
            let table = self.shared.users.table();
            let (edit, answer) = edit(&table)?;
            let Some(edit) = edit else { return Ok(answer) };
            let change = change_of(&table, edit);
            match self.cluster.change_users(change).await? {
                Some(version) => {
                    self.cluster.reached(version, deadline).await?;
                    return Ok(answer);
                }
                None => self.await_newer_users(table.revision, deadline).await,
            }
        }
        Err(Reply::error("ERR The users are changed by others all the time, try again"))
    }

    /// Waits until this proxy has a user table newer than `revision`, or until `deadline`.
    async fn await_newer_users(&self, revision: u64, deadline: Instant) {
        let mut changes = self.shared.users.changes();
        while self.shared.users.table().revision <= revision {
            if !matches!(timeout_at(deadline, changes.changed()).await, Ok(Ok(()))) {
                return;
            }
        }
    }
}

fn change_of(table: &UserTable, edit: UserEdit) -> UsersChange {
    let mut rules = BTreeMap::new();
    // The first change also copies the users of this proxy's configuration into the cluster state.
    if table.revision == 0 && !edit.replace_all {
        for account in table.accounts() {
            rules.insert(acl::latin1(&account.name), Some(acl::latin1(&account.user.stored())));
        }
    }
    for (name, user) in edit.users {
        let user = user.map(|user| acl::latin1(&user.stored()));
        rules.insert(acl::latin1(&name), user);
    }
    UsersChange { seen: table.revision, rules, anew_but: edit.replace_all.then(|| acl::latin1(DEFAULT)) }
}
