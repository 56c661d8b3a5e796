//! Ties a server to its cluster beyond what `join` says: gives it a meta node in reserve, and remembers where the
//! meta nodes are, so that it finds them after the hosts of `join` are gone.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context as _;
use daemon::{
    config::{self, Action},
    env::Env,
    files,
    reminder::Reminder,
    tls,
};
use meta::combined::{self, Contacts, Server};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::{
    hosts::Host,
    options::{Options, Role},
    roles::ConfigSources,
    roles::Roles,
};

/// The name of the file in a server's data directory that holds [`Remembered`].
const FILE: &str = "meta-nodes.json";
const SAVE_INTERVAL: Duration = Duration::from_millis(100);

/// The addresses of the meta nodes as a server last knew them.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Remembered {
    /// The option `join` at that time. With another one, the server may be meant for another cluster.
    join: Vec<String>,
    meta: Vec<String>,
}

/// A server's link to the meta nodes of its cluster.
pub(crate) struct Membership {
    pub server: Server,
    data_dir: PathBuf,
    storage_dir: Option<PathBuf>,
    remembered: Remembered,
    /// True if the file was there at the start, or this process has written it.
    has_file: bool,
}

impl Membership {
    /// Adds to `roles` a meta node in reserve, and all known meta addresses.
    pub fn prepare(roles: &mut Roles, options: &Options, own: &Host, given: &ConfigSources) -> Self {
        let is_required = roles.meta.is_some();
        if !is_required && options.roles.is_empty() {
            roles.meta = reserve(roles, options, own, given)
                .inspect_err(|error| tracing::warn!("this server cannot become a voter of meta: {error:#}"))
                .ok();
        }
        let has_file = options.data_dir.join(FILE).exists();
        let remembered =
            daemon::checked_file::load::<Remembered>(&options.data_dir.join(FILE)).ok().flatten();
        let fresh = || Remembered { join: options.join.clone(), meta: Vec::new() };
        let remembered = remembered.filter(|it| it.join == options.join).unwrap_or_else(fresh);
        // `miraft recover` may have made this host the only meta node.
        let own_node = roles.meta.as_ref().filter(|meta| !is_required && combined::has_directory(meta));
        let known: Vec<String> =
            remembered.meta.iter().cloned().chain(own_node.map(|meta| meta.advertise.clone())).collect();

        let configured = match &roles.meta {
            Some(meta) if meta.id == 0 => meta.peers.clone(),
            _ => roles.meta_addresses.clone(),
        };
        let lists =
            [roles.storage.as_mut().map(|it| &mut it.meta), roles.proxy.as_mut().map(|it| &mut it.meta)];
        for list in lists.into_iter().flatten().chain([&mut roles.meta_addresses]) {
            let further: Vec<String> = known.iter().filter(|addr| !list.contains(addr)).cloned().collect();
            list.extend(further);
        }

        let storage_dir = roles.storage.as_ref().map(|storage| storage.data_dir.clone());
        let dirs = (storage_dir.clone(), roles.meta.as_ref().map(|meta| meta.data_dir.clone()));
        let stored_cluster = move || {
            let of_storage = dirs.0.as_deref().and_then(storage_node::cluster_of);
            of_storage.or_else(|| combined::cluster_of(dirs.1.as_deref()?))
        };
        let server = Server {
            contacts: Contacts::new(configured, known, Box::new(stored_cluster)),
            storage_addr: roles.storage.as_ref().map(|storage| storage.advertise.clone()),
            is_required,
            is_alone: options.join.is_empty(),
        };
        Self { server, data_dir: options.data_dir.clone(), storage_dir, remembered, has_file }
    }

    /// Keeps in touch with the meta nodes, and saves their addresses whenever they change. `env` must be secured.
    /// Returns the data directory if a file of addresses appears in it, which shows that a disk was mounted.
    pub async fn keep(mut self, env: Env) -> PathBuf {
        let contacts = self.server.contacts.clone();
        let remember = async {
            let mut reminder = Reminder::default();
            let mut mending = Reminder::default();
            while self.has_file || !self.data_dir.join(FILE).exists() {
                if let Err(error) = self.save_if_changed()
                    && reminder.is_due()
                {
                    tracing::warn!("{error:#}");
                }
                if mending.is_due() {
                    daemon::checked_file::mend(&self.data_dir);
                }
                if self.has_file {
                    contacts.until_surveyed().await;
                } else {
                    sleep(SAVE_INTERVAL).await;
                }
            }
        };
        tokio::select! {
            never = contacts.run(&env) => match never {},
            () = remember => self.data_dir,
        }
    }

    fn save_if_changed(&mut self) -> anyhow::Result<()> {
        let Some(meta) = self.server.contacts.current_members() else { return Ok(()) };
        // Nothing is written before the storage node is accepted, because its disk may not be mounted yet.
        let waits = |dir: &Path| storage_node::cluster_of(dir).is_none();
        if meta == self.remembered.meta || self.storage_dir.as_deref().is_some_and(waits) {
            return Ok(());
        }
        let current = Remembered { join: self.remembered.join.clone(), meta };
        let file = self.data_dir.join(FILE);
        files::create_dir(&self.data_dir)
            .and_then(|()| daemon::checked_file::save(&file, &current))
            .with_context(|| {
                format!("cannot write {}: make room, or let this process write there", file.display())
            })?;
        (self.remembered, self.has_file) = (current, true);
        Ok(())
    }
}

/// Returns `env` with the certificate and secret of one of the server's roles.
pub(crate) fn secured(env: &Env, roles: &Roles) -> anyhow::Result<Env> {
    let all = [
        roles.proxy.as_ref().map(|it| (it.security(), tls::Role::Proxy)),
        roles.storage.as_ref().map(|it| (it.security(), tls::Role::Storage)),
        roles.meta.as_ref().map(|it| (it.security(), tls::Role::Meta)),
    ];
    let (security, role) = all.into_iter().flatten().next().context("roles: name at least one")?;
    env.clone().secured(&security, role)
}

/// Returns the options of the meta node that a host outside the first ones of `join` runs when meta needs it.
fn reserve(
    roles: &Roles,
    options: &Options,
    own: &Host,
    given: &ConfigSources,
) -> anyhow::Result<meta::Options> {
    let only_meta = Options { roles: vec![Role::Meta], ..options.clone() };
    let loaded = Roles::load(&only_meta, own, given)?;
    let meta = loaded.meta.filter(|meta| meta.id == 0).context("take `id` out of the table [meta]")?;
    if let Some((key, fix)) = config::inspect(&meta, Action::Run).into_iter().next() {
        anyhow::bail!("[meta] `{key}`: {fix}");
    }
    let of_storage = roles.storage.as_ref().and_then(|storage| storage_node::cluster_of(&storage.data_dir));
    if let (Some(of_storage), Some(of_meta)) = (of_storage, combined::cluster_of(&meta.data_dir)) {
        let dir = meta.data_dir.display();
        anyhow::ensure!(of_storage == of_meta, "{dir} belongs to another cluster: move it away, and restart");
    }
    let port = meta.listen.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    let advertise = port.filter(|_| meta.advertise == own.meta_address()).map(|port| own.address(port));
    Ok(meta::Options { advertise: advertise.unwrap_or(meta.advertise), ..meta })
}
