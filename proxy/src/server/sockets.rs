//! The listening sockets of a proxy.

use std::{io, net::SocketAddr, path::Path};

use anyhow::Context as _;
use daemon::{
    env::{Env, Listener},
    tls::ClientAuth,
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
    let cluster = Some(&options.listen).filter(|listen| !listen.is_empty());
    let ports = [
        ("listen", cluster, ListenerKind::Cluster, options.cluster_listener_tls),
        ("plain_listen", options.plain_listen.as_ref(), ListenerKind::Plain, options.plain_listener_tls),
        ("tls_listen", options.tls_listen.as_ref(), ListenerKind::Plain, PortTls::Yes),
        (
            "sentinel_listen",
            options.sentinel_listen.as_ref(),
            ListenerKind::Sentinel,
            options.sentinel_listener_tls,
        ),
    ];
    let mut further: Vec<_> = options
        .also_listen
        .iter()
        .map(|at| ("also_listen", at.clone(), ListenerKind::Cluster, options.cluster_listener_tls))
        .collect();
    let mut sockets = Vec::new();
    for (key, addr, kind, tls) in ports {
        let Some(addr) = addr else { continue };
        let listener = env.net.bind(addr).await.with_context(|| format!("{key}: cannot bind {addr}"))?;
        let bound = listener.local_addr()?;
        // A listener with a host of its own, such as that for Sentinel clients, stays there.
        let first = sockets.first().map(|first: &Socket| first.listener.local_addr()).transpose()?;
        let hosts = options.also_bind.iter().filter(|_| first.is_none_or(|first| first.ip() == bound.ip()));
        further.extend(hosts.map(|host| ("also_bind", with_port(host, bound.port()), kind, tls)));
        sockets.push(Socket { key, listener, kind, tls });
    }
    for (key, addr, kind, tls) in further {
        match env.net.bind(addr.trim_start_matches('-')).await {
            Ok(listener) => sockets.push(Socket { key, listener, kind, tls }),
            Err(error) if addr.starts_with('-') => {
                tracing::info!(addr, %error, "skipping an optional address")
            }
            Err(error) => return Err(error).context(format!("{key}: cannot bind {addr}")),
        }
    }
    // The console must be no way around the certificates of clients, or around the permissions of a Unix socket.
    let needs_only_login = |socket: &Socket| {
        socket.kind != ListenerKind::Sentinel
            && (socket.tls != PortTls::Yes || options.tls_auth_clients != ClientAuth::Yes)
    };
    if options.key_browser && sockets.iter().any(needs_only_login) {
        sockets.push(Socket {
            key: "key_browser",
            listener: env.local.listen_as_proxy(),
            kind: ListenerKind::Plain,
            tls: PortTls::No,
        });
    }
    if let (Some(path), Some(mode)) = (&options.unixsocket, options.socket_mode()) {
        let bound = unix_socket::bind(Path::new(path), mode).await;
        let listener = bound.with_context(|| format!("unixsocket: cannot listen at {path}"))?;
        sockets.push(Socket { key: "unixsocket", listener, kind: ListenerKind::Plain, tls: PortTls::No });
    }
    Ok(sockets)
}

/// Returns the address of a port on a host of `also_bind`, with the host's mark of being optional.
fn with_port(host: &str, port: u16) -> String {
    let (mark, host) = host.split_at(usize::from(host.starts_with('-')));
    if host.contains(':') {
        format!("{mark}[{}]:{port}", host.trim_matches(['[', ']']))
    } else {
        format!("{mark}{host}:{port}")
    }
}

/// Returns the addresses that the sockets are bound to.
pub fn addresses(sockets: &[Socket]) -> io::Result<Addresses> {
    let bound = |key| -> io::Result<Option<SocketAddr>> {
        sockets.iter().find(|socket| socket.key == key).map(|socket| socket.listener.local_addr()).transpose()
    };
    Ok(Addresses {
        cluster: bound("listen")?
            .or(bound("plain_listen")?)
            .or(bound("tls_listen")?)
            .unwrap_or(unix_socket::ADDRESS),
        plain: bound("plain_listen")?,
        tls: bound("tls_listen")?,
        sentinel: bound("sentinel_listen")?,
        http: None,
    })
}
