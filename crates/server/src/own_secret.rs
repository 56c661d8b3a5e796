//! The secret that a lone server makes itself, and with which an operator can admit another user of the machine (ADR 106).
//!
//! The secret is not required, because the kernel vouches for root and the server's own user. A server with `join` ignores it.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path};

use anyhow::anyhow;
use daemon::{
    env::Env,
    files, process, secret_file,
    security::{self, Secret, TlsMode},
};

use crate::{options::Options, roles::Roles};

const FILE: &str = "own.secret";

/// Gives the secret to the roles of a lone server that has neither a secret nor TLS. A failure does not stop the start,
/// and opens nothing.
pub(crate) fn adopt(roles: &mut Roles, options: &Options, env: &Env) {
    let all = [
        roles.meta.as_ref().map(meta::Options::security),
        roles.storage.as_ref().map(storage_node::Options::security),
        roles.proxy.as_ref().map(proxy::Options::security),
    ];
    let is_secured = all.iter().flatten().any(|given| given.has_secret() || given.tls_cluster != TlsMode::No);
    if is_secured || !options.join.is_empty() || env.is_simulated {
        return;
    }
    let file = options.data_dir.join(FILE);
    let secret = match stored(&file).map_or_else(|| make(&options.data_dir, env), Ok) {
        Ok(secret) => secret,
        Err(error) => {
            tracing::warn!("cannot write {} ({error}): make room, and restart this server", file.display());
            return;
        }
    };
    let with_secret = |given: security::Options| security::Options {
        cluster_secret: Some(secret.clone()),
        cluster_secret_required: false,
        ..given
    };
    roles.meta = roles.meta.take().map(|it| it.clone().with_security(with_secret(it.security())));
    roles.storage = roles.storage.take().map(|it| it.clone().with_security(with_secret(it.security())));
    roles.proxy = roles.proxy.take().map(|it| it.clone().with_security(with_secret(it.security())));
}

/// Returns the secret of an earlier start, unless another user has put it there or everybody can read it.
fn stored(file: &Path) -> Option<Secret> {
    let found = fs::symlink_metadata(file).ok()?;
    let is_private = found.uid() == process::user_id() && found.mode() & 0o007 == 0;
    Secret::new(&secret_file::read_text(file).ok().filter(|_| is_private)?).ok()
}

fn make(data_dir: &Path, env: &Env) -> anyhow::Result<Secret> {
    let mut bytes = [0; 16];
    env.entropy.fill_secret(&mut bytes);
    let text = format!("{:032x}\n", u128::from_be_bytes(bytes));
    files::create_dir(data_dir)?;
    files::replace(&data_dir.join(FILE), 0o600, text.as_bytes())?;
    Secret::new(&text).map_err(|problem| anyhow!(problem))
}
