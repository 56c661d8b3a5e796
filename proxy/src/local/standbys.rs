//! MIRAFT.STANDBY, by which a standby in another cluster gets this cluster's writes and users (ADR 98).

use std::{rc::Rc, time::Duration};

use commands::Id;
use import::live::Address;
use prost::Message as _;
use proto::v1::{
    JournalState, StandbyPage, StandbyRead, StandbySettings, StandbyUsers, journal_request::Step,
};
use resp::Reply;
use tokio::{task::spawn_local, time::sleep};
use topology::{GroupId, Proxy};

use super::{Outcome, import::answer_greeting, journal::Groups, replicas::Listed, syntax_error};
use crate::{
    connection::{ClientContext, Connection},
    worker::{Call, Worker},
};

/// The bytes after which a reply takes no more of the journal.
const PAGE_BYTES: usize = 4 << 20;
/// The bytes of one element of a reply. The standby takes a pause between two elements for a dead proxy.
const PIECE_BYTES: usize = 128 << 10;
/// The interval at which the connection of a listed standby is looked for.
const LISTED_POLL: Duration = Duration::from_secs(1);

/// Executes MIRAFT.STANDBY.
pub fn run(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    match admit(ctx, args) {
        Ok((groups, StandbyRead { greeting: Some(greeting), .. })) => {
            let user = ctx.session.access.account().name.clone();
            ctx.reply_async(call, async move {
                answer_greeting(&groups, user, greeting).await.unwrap_or_else(|refusal| refusal)
            });
        }
        Ok((groups, read)) => {
            let conn = ctx.conn.clone();
            ctx.reply_async(call, async move {
                page(&groups, &conn, read).await.unwrap_or_else(|refusal| refusal)
            });
        }
        Err(refusal) => ctx.reply(&refusal),
    }
}

fn admit(ctx: &ClientContext, args: &[&[u8]]) -> Result<(Groups, StandbyRead), Reply> {
    let access = &ctx.session.access;
    let user = &access.account().user;
    if access.is_restricted
        && !(user.may_read_all_keys_with(0, Id::Psync.spec(), &[b"?", b"-1"])
            && access.check(0, Id::AclList.spec(), &[b"list"]).is_ok())
    {
        return Err(Reply::error(
            "NOPERM a standby gets every key and user, so its user needs the permissions %R~*, +psync and +acl|list",
        ));
    }
    Ok((Groups::of(ctx), StandbyRead::decode(args[0]).map_err(|_| syntax_error())?))
}

/// Returns the only group of the cluster.
pub(super) fn group(groups: &Groups) -> Result<GroupId, Reply> {
    let (cause, next) = match (&groups.ids()?[..], groups.worker.backend.namespaces()) {
        (&[group], None) => return Ok(group),
        (&[_], Some(_)) => ("namespaces".to_owned(), "remove their rules"),
        (ids, _) => (format!("{} groups", ids.len()), "merge them with `miraft cluster shrink --groups 1`"),
    };
    Err(Reply::error(format!(
        "NOSTANDBY a cluster with {cause} can neither have a standby nor be one: {next}, or keep backups in the other region"
    )))
}

async fn page(groups: &Groups, conn: &Rc<Connection>, mut read: StandbyRead) -> Outcome {
    let group = group(groups)?;
    let worker = &groups.worker;
    let ask = async |read: &StandbyRead| groups.journal(group, Some(Step::ForStandby(read.clone()))).await;
    let has_witness = |state: &JournalState| state.proof.as_ref().is_some_and(|proof| proof.has_witness);
    let mut state = ask(&read).await?;
    if read.follows && (read.witness.is_none() || has_witness(&state)) {
        list(conn);
        // A full disk refuses this, and must not keep the last writes from the standby.
        if state.proof.as_ref().is_some_and(|proof| proof.is_keep_due)
            && groups.journal(group, Some(Step::KeepForStandby(true))).await.is_ok()
        {
            state = ask(&read).await?;
        }
    }
    let continues = state.bytes.is_some();
    let mut pieces = Vec::new();
    let mut total = 0;
    while let Some(bytes) = state.bytes.take().filter(|_| has_witness(&state)) {
        pieces.extend(bytes.chunks(PIECE_BYTES).map(|piece| Reply::Bulk(bytes.slice_ref(piece))));
        total += bytes.len();
        let reached = state.proof.as_ref().and_then(|proof| proof.reached.clone());
        (read.position, read.witness) = (reached.clone().and_then(|it| it.end), reached);
        if total < PAGE_BYTES && read.position != state.end {
            state = Some(ask(&read).await?)
                .filter(|next| next.bytes.is_some() && has_witness(next))
                .unwrap_or(state);
        }
    }
    let page = StandbyPage {
        cluster_id: worker.cluster.routes().state.cluster_id.clone(),
        servers: servers(worker, read.uses_tls),
        phase: if state.is_fenced { proto::v1::ImportPhase::ImportFollowing.into() } else { state.phase },
        greeting: None,
        end: state.end,
        proof: state.proof,
        continues,
        users: users(worker, read.users_revision),
        settings: settings(worker),
        is_importing: state.is_importing && !state.is_fenced,
        lacks_spool: worker.shared.settings.imports.spool_dir.is_none(),
    };
    Ok(Reply::Array([Reply::Bulk(page.encode_to_vec().into())].into_iter().chain(pieces).collect()))
}

/// Lists the client among the replicas for as long as it is connected, so that no second group cuts it off unnoticed.
fn list(conn: &Connection) {
    let shared = conn.worker.shared.clone();
    let id = conn.info.id;
    if shared.replicas.lock().contains_key(&id) {
        return;
    }
    let listed = Listed::new(shared.clone(), id, format!("{} (a standby)", conn.info.peer.ip()));
    spawn_local(async move {
        while shared.clients.get(id).is_some() {
            sleep(LISTED_POLL).await;
        }
        drop(listed);
    });
}

/// Returns an address of each proxy, with the port that a client with or without TLS can use.
pub(super) fn servers(worker: &Worker, uses_tls: bool) -> Vec<String> {
    let address = |proxy: &Proxy| {
        let ports = [
            if uses_tls { proxy.details.tls_port } else { 0 },
            proxy.details.plain_port,
            proxy.announce_port,
        ];
        Some(Address::join(&proxy.announce_host, ports.into_iter().find(|&port| port > 0)?))
    };
    worker.cluster.routes().state.proxies.values().filter_map(address).collect()
}

/// Returns the settings that decide which keys the cluster keeps, once its format allows a comparison.
fn settings(worker: &Worker) -> Option<StandbySettings> {
    let state = &worker.cluster.routes().state;
    state.allows(topology::Feature::ComparedStandbys).then(|| StandbySettings {
        databases: state.settings.databases.into(),
        maxmemory: state.settings.maxmemory,
        maxmemory_policy: state.settings.maxmemory_policy.name().to_owned(),
    })
}

/// Returns the users, unless their revision is `known`. A proxy without a lease may have outdated ones, and shows none.
fn users(worker: &Worker, known: Option<u64>) -> Option<StandbyUsers> {
    let table = worker.cluster.is_leased().then(|| worker.shared.users.table())?;
    (known != Some(table.revision)).then(|| StandbyUsers {
        revision: table.revision,
        rules: table.accounts().map(|account| (acl::latin1(&account.name), account.rules())).collect(),
    })
}
