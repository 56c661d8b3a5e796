//! MIRAFT.IMPORT and REPLICAOF: this proxy's part in a live import (ADR 77). The work itself is done by the crate `import`,
//! as a client of this proxy.

mod greetings;
mod marker;
pub mod origin;
pub mod regions;
pub mod role;
pub mod standby;
mod steps;
pub mod sweep;

use std::{rc::Rc, time::Duration};

use anyhow::Context as _;
use bytes::Bytes;
use commands::{Id, wire};
use import::live::{Address, Cluster, Host, ImportPlan, Job, LIMITS, Status};
use prost::Message as _;
use proto::v1::{MarkerRequest, MarkerState, Region, StandbyUsers, marker_request::Step};
use resp::Reply;
use tokio::{task::spawn_local, time::timeout};

pub use self::greetings::answer as answer_greeting;
use super::{Outcome, integer, is, journal::Groups, standalone, syntax_error};
use crate::{
    clients::Keyspace,
    connection::ClientContext,
    worker::{Call, Worker},
};

/// The longest wait for the marker, where an earlier state of it or none will do.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
const NO_CONSENT: &str = "ERR this proxy may not connect to other servers: set its option `spool_dir` to a directory with room for the origin's data";

/// Executes MIRAFT.IMPORT.
pub fn run(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    if let Err(refusal) = try_run(ctx, args, call) {
        ctx.reply(&refusal);
    }
}

fn try_run(ctx: &mut ClientContext, args: &[&[u8]], call: Call) -> Result<(), Reply> {
    let groups = admit(ctx)?;
    match args {
        [word, request, commands] if is(word, "APPLY") => {
            steps::apply(ctx, &groups, request, commands, call)?
        }
        [word, request, commands] if is(word, "LOAD") => steps::load(ctx, &groups, request, commands, call)?,
        [word, key] if is(word, "REWRITE") => steps::rewrite(ctx, &groups, key, call),
        [word] if is(word, "INDEXES") => {
            reply_with(ctx, call, async move { groups.rewrite_indexes().await.map(|()| Reply::OK) })
        }
        // The last word is only for the audit trail.
        [word, request] | [word, request, _] if is(word, "MARK") => {
            let request = MarkerRequest::decode(*request).map_err(|_| syntax_error())?;
            reply_with(ctx, call, mark(groups, request, standby::admit(ctx)));
        }
        [word, planned] if is(word, "PROBE") => {
            standby::admit(ctx)?;
            let planned = Status::from(MarkerState::decode(*planned).map_err(|_| syntax_error())?);
            let host = host_of(ctx)?;
            let own = standby::own_tls(&ctx.worker, planned.notes.needs_certificate)?;
            reply_with(ctx, call, async move {
                Box::pin(import::live::standby::probe(host, own, &planned)).await.map_err(refusal)?;
                Ok(Reply::OK)
            });
        }
        [word, users] if is(word, "USERS") => {
            standby::admit(ctx)?;
            let users = StandbyUsers::decode(*users).map_err(|_| syntax_error())?;
            reply_with(ctx, call, standby::store_users(ctx.conn.clone(), users));
        }
        [word, plan] if is(word, "START") => {
            start(ctx, ImportPlan::decode(*plan).map_err(|_| syntax_error())?, call)?
        }
        [word] if is(word, "INSPECT") => {
            ctx.session.wire_flags |= wire::FLAG_IMPORT;
            ctx.reply(&Reply::OK);
        }
        _ => return Err(Reply::error("ERR MIRAFT.IMPORT is for the program `miraft import`: run that")),
    }
    Ok(())
}

/// Reads or changes the marker. That of a standby is only for a client that `may_steer` one.
async fn mark(groups: Groups, request: MarkerRequest, may_steer: Result<(), Reply>) -> Outcome {
    if let Err(refusal) = may_steer {
        let planned = Status::from(MarkerState { notes: request.notes.clone(), ..MarkerState::default() });
        let present = Status::from(groups.marker(groups.ids()?[0], &MarkerRequest::default()).await?);
        if planned.is_standby()
            || present.is_standby()
            || matches!(request.step, Some(Step::Fence(_) | Step::Region(_)))
        {
            return Err(refusal);
        }
    }
    regions::fence_before_promotion(&groups, &request).await;
    let mut state = marker::mark(&groups, request).await?;
    state.regions = state.regions.into_iter().map(Region::without_login).collect();
    role::remember(&groups.worker, state.clone());
    Ok(Reply::Bulk(state.encode_to_vec().into()))
}

fn reply_with(ctx: &ClientContext, call: Call, work: impl Future<Output = Outcome> + 'static) {
    ctx.reply_async(call, async move { work.await.unwrap_or_else(|refusal| refusal) });
}

/// Checks that the client may read, replace and delete every key.
fn admit(ctx: &ClientContext) -> Result<Groups, Reply> {
    let access = &ctx.session.access;
    let may = |id: Id, args: &[&[u8]]| access.check(0, id.spec(), args).is_ok();
    if access.is_restricted
        && !(access.account().user.sees_all_changes() && may(Id::Flushall, &[]) && may(Id::Del, &[b""]))
    {
        return Err(Reply::error(
            "NOPERM an import reads and replaces every key, so its user needs the permissions ~* and +@all",
        ));
    }
    Ok(Groups::of(ctx))
}

/// Returns a client of this proxy that acts for this user, or else for the standby.
fn own_client(worker: Rc<Worker>, user: Option<String>) -> Cluster {
    Cluster::new(move || {
        let io = worker.shared.connect_own.get().and_then(|connect| connect(&worker, user.as_deref()));
        Box::pin(std::future::ready(
            io.map(|io| client::Connection::new(io, LIMITS)).context("the proxy is stopping"),
        ))
    })
}

/// Returns a client of this proxy that acts for the user of `ctx`.
fn client_of(ctx: &ClientContext) -> Cluster {
    own_client(ctx.worker.clone(), Some(String::from_utf8_lossy(&ctx.session.access.account().name).into()))
}

/// Returns the means for a job that works through `cluster`.
fn host(worker: &Worker, cluster: Cluster, address: String) -> Result<Host, Reply> {
    let env = worker.shared.env.clone();
    let imports = &worker.shared.settings.imports;
    let spool_dir = imports.spool_dir.as_ref().ok_or_else(|| Reply::error(NO_CONSENT))?.into();
    if worker.backend.namespaces().is_some() {
        return Err(Reply::error(
            "ERR a cluster with namespaces cannot follow another server: remove their rules first",
        ));
    }
    let spool_bytes = imports.spool_bytes;
    let allowed = imports.allowed.clone();
    Ok(Host { env, cluster, address, spool_dir, spool_bytes, allowed, planted: Default::default() })
}

fn host_of(ctx: &ClientContext) -> Result<Host, Reply> {
    host(&ctx.worker, client_of(ctx), ctx.conn.info.local.to_string())
}

/// Checks a plan, replies, and then does its work on this worker for as long as that takes.
fn start(ctx: &ClientContext, plan: ImportPlan, call: Call) -> Result<(), Reply> {
    let host = host_of(ctx)?;
    let conn = ctx.conn.clone();
    reply_with(ctx, call, async move {
        conn.confirm_permission(call.spec).await?;
        if let Some(job) = Box::pin(Job::start(host, plan)).await.map_err(refusal)? {
            let worker = conn.worker.clone();
            spawn_local(async move {
                job.run().await;
                sweep::sweep_spool(worker).await;
            });
        }
        Ok(Reply::OK)
    });
    Ok(())
}

fn refusal(error: anyhow::Error) -> Reply {
    Reply::error(format!("ERR {error}").replace(char::is_control, " "))
}

/// Executes REPLICAOF or SLAVEOF.
pub fn replica_of(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let ends = is(args[0], "NO") && is(args[1], "ONE");
    if ctx.session.keyspace == Keyspace::Announced {
        let outcome = standalone::replica_of(&call.spec.full_name.to_uppercase(), args, ctx.session.keyspace);
        return ctx.reply(&outcome.unwrap_or_else(|refusal| refusal));
    }
    let begun = match ends {
        true => {
            return reply_with(ctx, call, end_import(Groups::of(ctx), admit(ctx).map(|_| client_of(ctx))));
        }
        false if ctx.worker.shared.settings.imports.spool_dir.is_none() => Err(Reply::error(NO_CONSENT)),
        false => admit(ctx).and_then(|_| start(ctx, plan_of(&ctx.worker, args)?, call)),
    };
    if let Err(refusal) = begun {
        ctx.reply(&refusal);
    }
}

/// Executes REPLICAOF NO ONE, which ends an unfinished import if the user is admitted to the cluster as a `client`.
async fn end_import(groups: Groups, client: Result<Cluster, Reply>) -> Outcome {
    let marker = groups.marker(groups.ids()?[0], &MarkerRequest::default()).await?;
    if let Some(successor) = marker.successor() {
        return Err(Reply::error(format!(
            "ERR the standby {} has been promoted, so two clusters would take writes: see `miraft standby status`",
            successor.url()
        )));
    }
    let status = Status::from(marker);
    if status.is_standby() && !status.has_whole_copy() {
        // The cluster will be empty, and must not stop an origin that has the keys.
        Box::pin(import::live::standby::detach(&mut client?, &status)).await.map_err(refusal)?;
    } else if status.is_unfinished() {
        Box::pin(import::live::close(&mut client?, status)).await.map_err(refusal)?;
    }
    Ok(Reply::OK)
}

/// Returns the value of one of Redis's parameters.
fn parameter(worker: &Worker, name: &str) -> String {
    let value = worker.shared.settings.get(|known| known == name).pop();
    value.map_or_else(String::new, |(_, value)| String::from_utf8_lossy(&value).into())
}

/// Returns the plan for `REPLICAOF host port`, with the login and the certificates of Redis's parameters.
fn plan_of(worker: &Worker, args: &[&[u8]]) -> Result<ImportPlan, Reply> {
    let settings = &worker.shared.settings;
    let text = |name: &str| parameter(worker, name);
    let uses_tls = text("tls-replication") == "yes";
    let file = |name: &str| match text(name) {
        path if path.is_empty() || !uses_tls => Ok(Bytes::new()),
        path => std::fs::read(path)
            .map(Bytes::from)
            .map_err(|error| Reply::error(format!("ERR cannot read `{name}`: {error}"))),
    };
    let port = integer(args[1])
        .ok()
        .and_then(|port| u16::try_from(port).ok())
        .ok_or_else(|| Reply::error("ERR Invalid master port"))?;
    Ok(ImportPlan {
        origin: format!(
            "redis{}://{}",
            if uses_tls { "s" } else { "" },
            Address::join(&String::from_utf8_lossy(args[0]), port)
        ),
        user: [text("masteruser"), text("primaryuser")]
            .into_iter()
            .find(|user| !user.is_empty())
            .unwrap_or_default(),
        password: settings.imports.password.lock().clone(),
        authorities: file("tls-ca-cert-file")?,
        certificate: file("tls-cert-file")?,
        key: file("tls-key-file")?,
        ..ImportPlan::default()
    })
}

/// Returns the state of the import, if its group answers soon.
pub async fn status(groups: &Groups) -> Option<Status> {
    let home = groups.ids().ok()?[0];
    let request = MarkerRequest::default();
    Some(Status::from(timeout(STATUS_TIMEOUT, groups.marker(home, &request)).await.ok()?.ok()?))
}
