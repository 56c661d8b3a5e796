//! Executes CONFIG GET, CONFIG SET and CONFIG REWRITE.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use commands::{Spec, glob};
use resp::Reply;
use topology::Setting;

use super::{Outcome, import};
use crate::{
    authorization::{UserEdit, UserEditor},
    clients::{Keyspace, ListenerKind},
    cluster::Cluster,
    connection::{ClientContext, Connection},
    settings::{SetError, Settings, cluster_wide},
    users::UserTable,
    worker::{Call, Shared, Worker},
};

const PASSWORD: &str = "requirepass";
/// The longest wait of CONFIG SET for the other proxies, and the pause between two attempts to reach them.
const SHARE_WAIT: Duration = Duration::from_secs(5);
const SHARE_PAUSE: Duration = Duration::from_secs(1);

pub fn get(ctx: &ClientContext, args: &[&[u8]]) -> Reply {
    let patterns = &args[1..];
    let found = ctx.worker.shared.settings.get(|name| shown_name(patterns, name).is_some());
    let pairs = found.into_iter().filter_map(|(name, value)| {
        let value = dynamic_value(ctx, name).unwrap_or(value);
        Some((Reply::Bulk(shown_name(patterns, name)?), Reply::Bulk(value)))
    });
    Reply::Map(pairs.collect())
}

/// Returns the name under which CONFIG GET shows a parameter, or `None` if no pattern matches it. A pattern
/// without wildcards is echoed as the client typed it.
fn shown_name(patterns: &[&[u8]], name: &'static str) -> Option<Bytes> {
    patterns.iter().find_map(|pattern| {
        if pattern.iter().any(|byte| b"[*?".contains(byte)) {
            let matches = glob::matches_ignore_case(pattern, name.as_bytes());
            return matches.then(|| Bytes::from_static(name.as_bytes()));
        }
        pattern.eq_ignore_ascii_case(name.as_bytes()).then(|| Bytes::copy_from_slice(pattern))
    })
}

/// Returns the value of a parameter that comes from the cluster state or the listener instead of the settings
/// table.
fn dynamic_value(ctx: &ClientContext, name: &str) -> Option<Bytes> {
    listener_value(ctx, name)
        .or_else(|| cluster_wide::value(&ctx.worker.cluster.routes().state, name).map(Bytes::from))
}

/// Returns the value of a parameter that the client's listener or the startup configuration fixes.
fn listener_value(ctx: &ClientContext, name: &str) -> Option<Bytes> {
    match name {
        "cluster-enabled" if ctx.conn.info.listener == ListenerKind::Cluster => {
            Some(Bytes::from_static(b"yes"))
        }
        "databases" if ctx.session.keyspace == Keyspace::Announced => Some(Bytes::from_static(b"1")),
        "aclfile" => ctx.worker.shared.settings.acl_file.clone().map(Bytes::from),
        "unixsocket" => ctx.worker.shared.settings.unixsocket.clone().map(Bytes::from),
        "port" => Some(ctx.conn.info.local.port().to_string().into()),
        "tls-port" => Some(ctx.worker.shared.settings.tls.port_of(&ctx.conn.info)?.to_string().into()),
        _ => None,
    }
}

/// The effects of one CONFIG SET: local settings already changed, and cluster-wide values still to change.
#[derive(Default)]
struct ConfigChange {
    /// The local settings that were changed, each with its previous value for a rollback.
    local: Vec<(String, Bytes)>,
    cluster: Vec<Setting>,
    /// The new password of the default user (`requirepass`).
    password: Option<Bytes>,
}

impl ConfigChange {
    fn set(&mut self, settings: &Settings, name: &str, value: &[u8]) -> Result<(), SetError> {
        if let Some(setting) = cluster_wide::parse(name, value) {
            self.cluster.push(setting?);
            return Ok(());
        }
        if name == PASSWORD {
            self.password = Some(Bytes::copy_from_slice(value));
            return Ok(());
        }
        self.local.push((name.to_owned(), settings.set(name, value)?));
        Ok(())
    }

    /// Returns true if the CONFIG SET includes a cluster-wide parameter.
    fn is_cluster_wide(&self) -> bool {
        !self.cluster.is_empty() || self.password.is_some()
    }

    /// Applies the cluster-wide parameters through meta.
    async fn apply_cluster_wide(&self, conn: &Connection, spec: &'static Spec) -> Result<(), Reply> {
        let cluster = &conn.worker.cluster;
        if !self.cluster.is_empty() {
            conn.confirm_permission(spec).await?;
            cluster.configure(&self.cluster).await?;
        }
        let Some(password) = &self.password else { return Ok(()) };
        let author = Some((conn.info.clone(), spec));
        let editor = UserEditor::new(conn.worker.shared.clone(), cluster.clone(), author);
        let require = |table: &UserTable| {
            let mut user = table.default().user.clone();
            user.set_requirepass(password);
            let users = [(table.default().name.clone(), Some(user))].into();
            Ok((Some(UserEdit { users, replace_all: false }), ()))
        };
        editor.change(require).await
    }

    /// Has the changed parameters sent to the other proxies. Returns true if a reply should wait for that.
    fn pass_on(&self, Worker { shared, cluster, .. }: &Worker) -> bool {
        shared.settings.mark_unsent(self.local.iter().map(|(name, _)| name.as_str()))
            && cluster.topologies().fresh().is_some()
    }

    fn undo(&self, settings: &Settings) {
        for (name, old) in self.local.iter().rev() {
            // Restoring the previous value cannot fail, because it was valid before.
            let _ = settings.set(name, old);
        }
    }
}

/// Executes CONFIG SET atomically: either all parameters are set, or none.
pub fn set(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let changed = match change(ctx, args) {
        Ok(changed) => changed,
        Err(refusal) => return ctx.reply(&refusal),
    };
    if !changed.is_cluster_wide() && !changed.pass_on(&ctx.worker) {
        return ctx.reply(&Reply::OK);
    }
    let conn = ctx.conn.clone();
    let markers = import::role::markers(ctx).filter(|_| changed.password.is_some());
    ctx.reply_async(call, async move {
        let Worker { shared, cluster, .. } = &*conn.worker;
        let apply = changed.apply_cluster_wide(&conn, call.spec);
        if let Err(error) = import::role::unless_standby(markers, apply).await {
            changed.undo(&shared.settings);
            return error;
        }
        if !changed.is_cluster_wide() || changed.pass_on(&conn.worker) {
            // After a failure, `keep_sharing` goes on.
            let _ = tokio::time::timeout(SHARE_WAIT, cluster.share(&shared.settings)).await;
        }
        Reply::OK
    });
}

/// Sends the parameters that were set in a transaction or without meta to the other proxies. Never returns.
pub async fn keep_sharing(shared: Arc<Shared>, cluster: Cluster) {
    loop {
        shared.settings.marked().await;
        while cluster.share(&shared.settings).await.is_err() {
            tracing::warn!("a CONFIG SET holds only on this proxy, until meta answers");
            tokio::time::sleep(SHARE_PAUSE).await;
        }
    }
}

/// Executes CONFIG SET inside a transaction, where cluster-wide parameters are refused.
pub fn set_in_transaction(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    let changed = change(ctx, args)?;
    if changed.is_cluster_wide() {
        changed.undo(&ctx.worker.shared.settings);
        let name = changed.cluster.first().map_or(PASSWORD, |setting| setting.show().0);
        return Err(refusal(name, SetError::Refused("not possible inside MULTI".to_owned())));
    }
    changed.pass_on(&ctx.worker);
    Ok(Reply::OK)
}

fn change(ctx: &ClientContext, args: &[&[u8]]) -> Result<ConfigChange, Reply> {
    let shared = &ctx.worker.shared;
    let (pairs, rest) = args[1..].as_chunks::<2>();
    if !rest.is_empty() {
        return Err(super::syntax_error());
    }
    let names: Vec<String> =
        pairs.iter().map(|[name, _]| String::from_utf8_lossy(name).to_ascii_lowercase()).collect();
    check(&shared.settings, &names)?;
    let mut changed = ConfigChange::default();
    for (name, [_, value]) in names.iter().zip(pairs) {
        if listener_value(ctx, name).is_some_and(|fixed| fixed == *value) {
            continue;
        }
        if let Err(error) = changed.set(&shared.settings, name, value) {
            changed.undo(&shared.settings);
            return Err(refusal(name, error));
        }
    }
    // A value that the cluster has already needs no change, so it is also accepted in a transaction.
    if let Some(routes) = ctx.worker.cluster.topologies().fresh() {
        changed.cluster.retain(|setting| !routes.state.has_setting(*setting));
    }
    shared.tracking.trim();
    // Wake idle and waiting clients, because a changed limit or timeout may affect them.
    shared.clients.wake_all();
    Ok(changed)
}

/// Checks that each parameter exists and is named once, and that the password comes without other cluster-wide
/// parameters. It is a separate change in meta, and the first could not be rolled back if the second failed.
fn check(settings: &Settings, names: &[String]) -> Result<(), Reply> {
    for (at, name) in names.iter().enumerate() {
        if !settings.has_parameter(name) {
            return Err(refusal(name, SetError::Unknown));
        }
        if names[..at].contains(name) {
            return Err(refusal(name, SetError::Refused("duplicate parameter".to_owned())));
        }
    }
    let other = names.iter().find(|name| cluster_wide::parse(name, b"").is_some());
    if let Some(other) = other.filter(|_| names.iter().any(|name| name == PASSWORD)) {
        return Err(refusal(PASSWORD, SetError::Refused(format!("not possible together with '{other}'"))));
    }
    Ok(())
}

fn refusal(name: &str, error: SetError) -> Reply {
    match error {
        SetError::Unknown => {
            Reply::error(format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'"))
        }
        SetError::Refused(reason) => {
            Reply::error(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"))
        }
    }
}

pub fn rewrite(ctx: &mut ClientContext, _: &[&[u8]], call: Call) {
    let shared = ctx.worker.shared.clone();
    ctx.reply_async(call, rewrite_file(shared));
}

/// Executes CONFIG REWRITE on a blocking thread. Without a settings file it fails only if an effective
/// setting would be lost, because tools such as `redis-cli --cluster set-timeout` set parameters that have no
/// effect here and then rewrite.
pub async fn rewrite_file(shared: Arc<Shared>) -> Reply {
    if shared.settings.file.is_none() {
        return match shared.settings.has_effective_changes() {
            true => Reply::error("ERR The server is running without a config file"),
            false => Reply::OK,
        };
    }
    let write = move || shared.settings.file.as_ref().map_or(Ok(()), |file| file.rewrite(&shared.settings));
    match tokio::task::spawn_blocking(write).await.map_err(std::io::Error::from).flatten() {
        Ok(()) => Reply::OK,
        Err(error) => {
            tracing::warn!(%error, "the settings file cannot be written");
            Reply::error(format!("ERR Rewriting config file: {error}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Options;

    #[test]
    fn one_command_makes_one_change_of_the_whole_cluster() {
        const NOTIFICATIONS: &str = "notify-keyspace-events";
        let settings = Settings::new(&Options::default());
        let is_possible = |names: [&str; 2]| check(&settings, &names.map(str::to_owned)).is_ok();
        assert!(is_possible(["timeout", PASSWORD]) && is_possible([NOTIFICATIONS, "timeout"]));
        assert!(!is_possible([PASSWORD, NOTIFICATIONS]) && !is_possible([NOTIFICATIONS, PASSWORD]));
    }

    #[tokio::test]
    async fn without_a_file_a_rewrite_is_refused_only_if_something_would_be_lost() {
        let shared = Arc::new(Shared::new(&Options::default(), daemon::env::Env::real()));
        let refused = Reply::error("ERR The server is running without a config file");
        for (name, value, answer) in
            [("cluster-node-timeout", "4000", Reply::OK), ("save", "", Reply::OK), ("timeout", "7", refused)]
        {
            shared.settings.set(name, value.as_bytes()).unwrap();
            assert_eq!(rewrite_file(shared.clone()).await, answer, "{name}");
        }
    }

    #[test]
    fn patterns_match_as_globs() {
        for (pattern, name, shown) in [
            ("*", "save", Some("save")),
            ("MAX*", "maxmemory", Some("maxmemory")),
            ("*policy", "maxmemory-policy", Some("maxmemory-policy")),
            ("s?ve", "save", Some("save")),
            ("s[ab]ve", "save", Some("save")),
            ("s[^a]ve", "save", None),
            ("s\\ave*", "save", Some("save")),
            ("save", "saved", None),
            ("SaVe", "save", Some("SaVe")),
            ("", "save", None),
            ("*a*e*x", "save", None),
        ] {
            assert_eq!(
                shown_name(&[pattern.as_bytes()], name).as_deref(),
                shown.map(str::as_bytes),
                "{pattern}"
            );
        }
        assert_eq!(shown_name(&[b"x", b"s*", b"SAVE"], "save"), Some("save".into()), "the first names it");
    }
}
