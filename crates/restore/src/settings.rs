//! Restores what lives in meta: namespace rules, users, cluster-wide settings and function libraries.
//!
//! Everything is added to what the cluster has, and every step may be repeated.

use std::collections::BTreeMap;

use admin::AdminError;
use anyhow::{bail, ensure};
use archive::Settings;
use tokio::time::{Instant, sleep};
use topology::{
    Classes, Command, LibraryChange, LibraryRecord, Namespaces, RestorePolicy, Setting, Users, UsersChange,
    namespace::Phase,
};

use super::cluster::{Cluster, PATIENCE, PAUSE};

/// The rules of the default user of a cluster whose users nobody has configured.
const OPEN_RULES: [&str; 5] = ["on", "nopass", "~*", "&*", "+@all"];

/// Returns the rules under which namespaces may exist. A rule that is being added has none yet.
fn in_force(namespaces: &Namespaces) -> impl Iterator<Item = &str> {
    namespaces.rules().filter(|(_, rule)| rule.phase != Phase::Adding).map(|(text, _)| text)
}

/// Fails if the cluster has a namespace rule that could hide keys of the backup.
pub(super) fn check_namespaces(own: &Namespaces, backup: &Namespaces) -> anyhow::Result<()> {
    match own.rules().find(|(text, _)| {
        backup.get(text).is_none_or(|known| known.phase == Phase::Adding && !known.is_converting)
    }) {
        Some((rule, _)) => bail!(
            "the cluster has the namespace rule {rule}, which would hide keys of the backup; remove it with `miraft \
             cluster namespaces remove '{rule}'`"
        ),
        None => Ok(()),
    }
}

/// Fails if the namespace rules of a backup would cut off a Redis replica.
pub(super) async fn check_replicas(cluster: &Cluster, backup: &Namespaces) -> anyhow::Result<()> {
    if backup.rules().next().is_some() {
        let replicas = cluster.admin.redis_replicas().await?;
        ensure!(
            replicas.is_empty(),
            "the backup has namespaces, so {}; stop the replication, and restore again",
            admin::redis_replicas::loss(&replicas)
        );
    }
    Ok(())
}

/// Adds the namespace rules of a backup, and waits until they are active.
pub(super) async fn add_namespaces(cluster: &Cluster, backup: &Namespaces) -> anyhow::Result<()> {
    for rule in in_force(backup) {
        let phase = async || cluster.state().await.map(|state| state.namespaces.get(rule).map(|it| it.phase));
        if phase().await? == Some(Phase::Active) {
            continue;
        }
        let add = Command::AddNamespace { rule: rule.to_owned() };
        let deadline = Instant::now() + PATIENCE;
        cluster.apply(&add).await?;
        while phase().await? == Some(Phase::Adding) && Instant::now() < deadline {
            sleep(PAUSE).await;
        }
        let is_active = phase().await? == Some(Phase::Active);
        ensure!(is_active, "the namespace rule {rule} has not taken effect; see `miraft doctor`");
        // Repeat the change, because meta replies to it only once every proxy has the final state.
        cluster.apply(&add).await?;
    }
    Ok(())
}

/// Restores the settings that the backup changed and the cluster has not, and at least the backup's databases.
async fn configure(cluster: &Cluster, backup: topology::Settings) -> anyhow::Result<()> {
    let own = cluster.state().await?.settings;
    let defaults = topology::Settings::default().to_list();
    let is_due = |((wanted, present), default): &((Setting, Setting), Setting)| match wanted {
        Setting::Databases(count) => *count > own.databases,
        _ => wanted != default && present == default,
    };
    let due = backup.to_list().into_iter().zip(own.to_list()).zip(defaults).filter(is_due);
    let settings: Vec<Setting> = due.map(|((wanted, _), _)| wanted).collect();
    if !settings.is_empty() {
        cluster.apply(&Command::Configure { settings }).await?;
    }
    Ok(())
}

/// Restores libraries, settings and users. Returns the users that keep their own, different rules.
pub(super) async fn restore(
    cluster: &Cluster,
    settings: &Settings,
    libraries: Vec<LibraryRecord>,
) -> anyhow::Result<Vec<String>> {
    if !libraries.is_empty() {
        let libraries = LibraryChange::Restore { libraries, policy: RestorePolicy::Replace };
        cluster.apply(&Command::Libraries { libraries }).await?;
    }
    if settings.notifications != Classes::NONE {
        cluster.apply(&Command::SetNotifications { classes: settings.notifications }).await?;
    }
    configure(cluster, settings.cluster).await?;
    loop {
        let own = cluster.state().await?.users;
        let (change, kept) = merge_users(&own, &settings.users);
        if change.rules.is_empty() {
            return Ok(kept);
        }
        match cluster.apply(&Command::ChangeUsers(change)).await {
            Err(AdminError::Refused(_)) if cluster.state().await?.users.revision != own.revision => {}
            applied => return Ok(applied.map(|()| kept)?),
        }
    }
}

/// Returns the change that adds the users of a backup, and the names of those that the cluster already has with
/// other rules, which it keeps. Only a default user that is still open to everyone is replaced.
fn merge_users(own: &Users, backup: &Users) -> (UsersChange, Vec<String>) {
    let mut rules = BTreeMap::new();
    let mut kept = Vec::new();
    for (name, user) in &backup.by_name {
        let is_open = |text: &str| {
            name == "default" && text.split(' ').filter(|word| *word != "sanitize-payload").eq(OPEN_RULES)
        };
        match own.by_name.get(name) {
            Some(present) if present.rules == user.rules => {}
            Some(present) if !is_open(&present.rules) => kept.push(name.clone()),
            _ => drop(rules.insert(name.clone(), Some(user.rules.clone()))),
        }
    }
    (UsersChange { seen: own.revision, rules, anew_but: None }, kept)
}

#[cfg(test)]
mod tests {
    use topology::User;

    use super::*;

    fn users(rules: &[(&str, &str)]) -> Users {
        let user = |&(name, rules): &(&str, &str)| (name.to_owned(), User { id: 1, rules: rules.to_owned() });
        Users { revision: 1, by_name: rules.iter().map(user).collect() }
    }

    #[test]
    fn users_are_added_and_only_an_open_default_user_is_replaced() {
        const OPEN: &str = "on nopass sanitize-payload ~* &* +@all";
        let backup = users(&[("app", "on #aa"), ("default", "on #bb"), ("same", "off")]);
        let merge = |own: &[(&str, &str)]| {
            let (change, kept) = merge_users(&users(own), &backup);
            (change.rules.into_keys().collect::<Vec<_>>().join(" "), kept.join(" "))
        };
        assert_eq!(merge(&[("default", OPEN), ("own", "on")]), ("app default same".into(), String::new()));
        assert_eq!(
            merge(&[("app", OPEN), ("default", "on #cc"), ("same", "off")]),
            (String::new(), "app default".into())
        );
    }
}
