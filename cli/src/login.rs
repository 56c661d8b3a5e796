//! The flags with which a command that writes keys logs in to a proxy.

use std::{net::UdpSocket, path::PathBuf};

use admin::names;
use client::{Connection, Limits};
use daemon::{env::Env, tls::Connector};
use import::Destination;
use topology::Proxy;

use crate::target::Target;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Login {
    /// The user to log in as [default: default].
    #[arg(long, requires = "password")]
    pub user: Option<String>,
    /// The password to log in with.
    #[arg(long, env = "REDISCLI_AUTH", hide_env_values = true)]
    pub password: Option<String>,
    /// Connect with TLS.
    #[arg(long, requires = "cacert")]
    pub tls: bool,
    /// The PEM file with the authority of the proxy's certificate.
    #[arg(long, requires = "tls", value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// The client certificate to present, in PEM format.
    #[arg(long, requires_all = ["tls", "key"], value_name = "FILE")]
    cert: Option<PathBuf>,
    /// The private key of the client certificate.
    #[arg(long, requires = "cert", value_name = "FILE")]
    key: Option<PathBuf>,
}

impl Login {
    /// Connects to a proxy and logs in. `tls` and `password` apply unless the flags give others.
    pub fn connect(
        &self,
        address: &str,
        replace: bool,
        tls: Option<Connector>,
        password: Option<String>,
    ) -> anyhow::Result<Destination> {
        let mut destination = Destination::connect(address, self.connector()?.or(tls), replace)?;
        destination.log_in(self.user.as_deref(), self.password.clone().or(password).as_deref())?;
        Ok(destination)
    }

    /// Connects and logs in like [`Self::connect`], for any commands.
    pub async fn open(
        &self,
        address: &str,
        tls: Option<Connector>,
        password: Option<String>,
        limits: Limits,
    ) -> anyhow::Result<Connection> {
        let mut connection = Connection::open(&*Env::real().net, address, limits).await?;
        if let Some(tls) = self.connector()?.or(tls) {
            connection = connection.secure(&tls, address).await?;
        }
        match self.password.clone().or(password) {
            Some(password) => {
                connection
                    .list(&[
                        b"AUTH",
                        self.user.as_deref().unwrap_or("default").as_bytes(),
                        password.as_bytes(),
                    ])
                    .await?
            }
            None => connection.list(&[b"PING"]).await?,
        };
        Ok(connection)
    }

    fn connector(&self) -> anyhow::Result<Option<Connector>> {
        let identity = self.cert.as_deref().zip(self.key.as_deref());
        Ok(self.cacert.as_deref().map(|ca| Connector::new(ca, identity)).transpose()?)
    }
}

/// Returns the addresses at which a proxy may serve all keys to this machine, and the TLS client for them.
pub(crate) fn ways_to(proxy: &Proxy, target: &Target) -> (Vec<String>, Option<Connector>) {
    let tls = target.connector().filter(|_| proxy.details.tls_port > 0);
    let ports = [
        if tls.is_some() { proxy.details.tls_port } else { 0 },
        proxy.details.plain_port,
        proxy.announce_port,
    ];
    let announce_port = ports.into_iter().find(|&port| port > 0).unwrap_or_default();
    // Without a password, a proxy only serves the loopback address.
    let is_here = UdpSocket::bind((proxy.announce_host.as_str(), 0)).is_ok();
    let hosts = [proxy.announce_host.as_str()].into_iter().chain(is_here.then_some("127.0.0.1"));
    (
        hosts
            .map(|host| {
                names::address(&Proxy { announce_host: host.to_owned(), announce_port, ..Proxy::default() })
            })
            .collect(),
        tls,
    )
}
