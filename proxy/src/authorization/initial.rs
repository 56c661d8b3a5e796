//! Reads ACL users from the proxy's configuration and proposes them to meta as the cluster's initial users.
//! They apply until users are changed for the first time.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use acl::{Channels, DEFAULT, User};
use anyhow::Context as _;
use bytes::Bytes;
use tokio::time::sleep;

use super::{UserEdit, UserEditor};
use crate::{cluster::Cluster, worker::Shared};

/// The delay before the initial users are proposed to meta again after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns the users defined by `aclfile` and `requirepass` (an empty password is ignored). If both define
/// the default user, the file wins.
pub fn initial_users(file: Option<&str>, password: &[u8]) -> anyhow::Result<BTreeMap<Bytes, User>> {
    let mut users = BTreeMap::new();
    if !password.is_empty() {
        let mut default = User::unrestricted();
        default.set_requirepass(password);
        users.insert(Bytes::from_static(DEFAULT), default);
    }
    if let Some(path) = file {
        let content = std::fs::read(path).with_context(|| format!("aclfile: {path}"))?;
        let read = acl::file::parse(path, &content, Channels::None);
        let read = read.map_err(|errors| anyhow::anyhow!("aclfile: {}", String::from_utf8_lossy(&errors)))?;
        users.extend(read.into_iter().map(|(name, user)| (Bytes::from(name), user)));
    }
    Ok(users)
}

/// Stores the configured users in the cluster state unless that already has users. Retries until meta
/// replies.
pub async fn store_initial_users(shared: Arc<Shared>, cluster: Cluster) {
    let editor = UserEditor::new(shared, cluster, None);
    loop {
        let stored = editor.change(|table| Ok(((table.revision == 0).then(UserEdit::default), ()))).await;
        match stored {
            Ok(()) => return,
            // Expected until the cluster is set up and meta is reachable.
            Err(reply) => tracing::debug!(?reply, "cannot store the initial ACL users in meta yet; retrying"),
        }
        sleep(RETRY_DELAY).await;
    }
}
