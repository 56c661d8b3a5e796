//! The listening sockets of a proxy.

use std::{io, net::SocketAddr, path::Path};

use anyhow::Context as _;
use daemon::{
    env::{Env, Listener},
    unix_socket,
};

use super::Addresses;
use crate::{
    clients::ListenerKind,
    options::{Options, PortTls},
};

/// A listening socket, with the option that names it and the service that it offers.
pub struct Socket {
    key: &'static str,
    pub listener: Box<dyn Listener>,
    pub kind: ListenerKind,
    pub tls: PortTls,
}

pub async fn bind(env: &Env, options: &Options) -> anyhow::Result<Vec<Socket>> {
    let mut sockets = Vec::new();
    for (key, addr, kind, tls) in [
        ("listen", Some(&options.listen), ListenerKind::Cluster, options.cluster_listener_tls),
        ("plain_listen", options.plain_listen.as_ref(), ListenerKind::Plain, options.plain_listener_tls),
        ("tls_listen", options.tls_listen.as_ref(), ListenerKind::Plain, PortTls::Yes),
    ] {
        let Some(addr) = addr else { continue };
        let listener = env.net.bind(addr).await.with_context(|| format!("{key}: cannot bind {addr}"))?;
        sockets.push(Socket { key, listener, kind, tls });
    }
    let further = options
        .also_listen
        .iter()
        .map(|at| ("also_listen", at, ListenerKind::Cluster, options.cluster_listener_tls));
    let sentinel = options
        .sentinel_listen
        .iter()
        .map(|at| ("sentinel_listen", at, ListenerKind::Sentinel, options.sentinel_listener_tls));
    for (key, addr, kind, tls) in further.chain(sentinel) {
        match env.net.bind(addr.trim_start_matches('-')).await {
            Ok(listener) => sockets.push(Socket { key, listener, kind, tls }),
            Err(error) if addr.starts_with('-') => {
                tracing::info!(addr, %error, "skipping an optional address")
            }
            Err(error) => return Err(error).context(format!("{key}: cannot bind {addr}")),
        }
    }
    if let (Some(path), Some(mode)) = (&options.unixsocket, options.socket_mode()) {
        let bound = unix_socket::bind(Path::new(path), mode).await;
        let listener = bound.with_context(|| format!("unixsocket: cannot listen at {path}"))?;
        sockets.push(Socket { key: "unixsocket", listener, kind: ListenerKind::Plain, tls: PortTls::No });
    }
    Ok(sockets)
}

/// Returns the addresses that the sockets are bound to.
pub fn addresses(sockets: &[Socket]) -> io::Result<Addresses> {
    let bound = |key| -> io::Result<Option<SocketAddr>> {
        sockets.iter().find(|socket| socket.key == key).map(|socket| socket.listener.local_addr()).transpose()
    };
    Ok(Addresses {
        cluster: bound("listen")?.ok_or(io::ErrorKind::NotFound)?,
        plain: bound("plain_listen")?,
        tls: bound("tls_listen")?,
        sentinel: bound("sentinel_listen")?,
        http: None,
    })
}
