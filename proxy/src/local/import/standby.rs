//! This proxy's part in a cluster that is a standby (ADR 98): it takes the work over when no other proxy does it, and stores
//! the origin's users.

use std::{collections::BTreeMap, rc::Rc, time::Duration};

use bytes::Bytes;
use commands::Id;
use import::live::{Job, Status, standby::OwnTls};
use proto::v1::StandbyUsers;
use resp::Reply;
use tokio::time::{Instant, sleep};
use topology::UsersChange;

use super::{host, own_client, parameter, refusal, regions, status, sweep::sweep_spool};
use crate::{
    connection::{ClientContext, Connection},
    local::{Outcome, journal::Groups},
    worker::Worker,
};

const POLL: Duration = Duration::from_millis(400);
/// The silence of the working proxy that is suspicious, and the number of looks in a row that make it count as dead.
/// One look would not do, because no heartbeat is stored during an election.
const SILENT_MS: u64 = 1000;
const SILENT_LOOKS: u32 = 4;
const USERS_TIMEOUT: Duration = Duration::from_secs(10);

/// Does the work of a standby whenever no other proxy does. Returns at once if this proxy may connect to no other server.
pub async fn attend(worker: Rc<Worker>) {
    if worker.shared.settings.imports.spool_dir.is_none() {
        return;
    }
    let groups = Groups::of_proxy(worker.clone());
    let mut looks = 0;
    let mut last_failure = String::new();
    let mut took_writes = false;
    loop {
        sleep(POLL).await;
        let status = status(&groups).await;
        if let Some(status) = &status {
            let follows = status.is_standby() && !status.notes.stopped;
            if follows && took_writes {
                close_subscribers(&worker);
            }
            took_writes = !status.is_standby() || took_writes && !follows;
        }
        let is_orphan = |it: &Status| it.is_standby() && !it.notes.stopped && it.silent_ms >= SILENT_MS;
        let Some(status) = status.filter(is_orphan) else {
            looks = 0;
            continue;
        };
        looks += 1;
        // A new standby has never had a heartbeat.
        if looks < SILENT_LOOKS && status.silent_ms < status.time_ms {
            continue;
        }
        looks = 0;
        if status.silent_ms >= status.time_ms {
            regions::introduce(&groups).await;
        }
        let job = async {
            let host = host(&worker, own_client(worker.clone(), None), String::new())?;
            Box::pin(Job::for_standby(host, own_tls(&worker, status.notes.needs_certificate)?, &status))
                .await
                .map_err(refusal)
        };
        match job.await {
            Ok(Some(job)) => {
                Box::pin(job.run()).await;
                tokio::task::spawn_local(sweep_spool(worker.clone()));
            }
            Err(Reply::Error(text)) if last_failure.as_bytes() != text => {
                last_failure = String::from_utf8_lossy(&text).into();
                tracing::warn!("this proxy does not take over the work of the standby: {last_failure}");
            }
            Ok(None) | Err(_) => {}
        }
    }
}

/// Closes the connections of subscribers, as a Sentinel does at a failover. Messages are now published in the other cluster.
pub(super) fn close_subscribers(worker: &Worker) {
    worker
        .shared
        .clients
        .all()
        .into_iter()
        .filter(|client| client.is_subscribed())
        .for_each(|client| client.kill());
}

/// Returns this proxy's certificate, if the other cluster demands one.
pub(super) fn own_tls(worker: &Worker, is_demanded: bool) -> Result<OwnTls, Reply> {
    if !is_demanded {
        return Ok(OwnTls::default());
    }
    let file = |name: &str| {
        std::fs::read(parameter(worker, name)).map(Bytes::from).map_err(|error| {
            Reply::error(format!(
                "ERR the other cluster demands a certificate, and `{name}` cannot be read: {error}"
            ))
        })
    };
    Ok(OwnTls { certificate: file("tls-cert-file")?, key: file("tls-key-file")? })
}

/// Checks that the client may change users. A standby's marker decides who they are, and has a password.
pub(super) fn admit(ctx: &ClientContext) -> Result<(), Reply> {
    ctx.session.access.check(0, Id::AclSetuser.spec(), &[b"setuser", b"default"]).map_err(|_| {
        Reply::error(
            "NOPERM a standby has the users of its origin, so steering it needs the permission +acl|setuser",
        )
    })
}

/// Replaces the users by these, if they still have this revision.
pub(super) async fn store_users(conn: Rc<Connection>, users: StandbyUsers) -> Outcome {
    conn.confirm_permission(Id::AclSetuser.spec()).await?;
    let table = conn.worker.shared.users.table();
    let cluster = &conn.worker.cluster;
    let changed = || Reply::error("ERR the users have been changed meanwhile");
    if table.revision != users.revision {
        return Err(changed());
    }
    let mut rules = BTreeMap::from_iter(table.accounts().map(|it| (acl::latin1(&it.name), None)));
    rules.extend(users.rules.into_iter().map(|(name, text)| (name, Some(text))));
    let version = cluster.change_users(UsersChange { seen: table.revision, rules, anew_but: None }).await?;
    cluster.reached(version.ok_or_else(changed)?, Instant::now() + USERS_TIMEOUT).await?;
    Ok(Reply::OK)
}
