//! The flags with which a command that writes keys logs in to a proxy.

use std::{net::UdpSocket, path::PathBuf};

use admin::names;
use client::{Connection, Limits};
use daemon::{env::Env, tls::Connector};
use import::Destination;
use topology::Proxy;

use crate::{server_file::ServerFile, target::Target};

#[derive(Debug, Clone, clap::Args)]
#[command(group(clap::ArgGroup::new("any_password").args(["password", "password_from_file"]).multiple(true)))]
pub(crate) struct Login {
    /// The user to log in as [default: default].
    #[arg(long, requires = "any_password")]
    pub user: Option<String>,
    /// The password to log in with.
    #[arg(long, env = "REDISCLI_AUTH", hide_env_values = true)]
    password: Option<String>,
    /// The file that holds the password. It overrides --password.
    #[arg(long = "password-file", value_name = "FILE", value_parser = read_password)]
    password_from_file: Option<String>,
    /// Connect with TLS.
    #[arg(long, requires = "cacert")]
    pub tls: bool,
    /// The PEM file with the authority of the proxy's certificate.
    #[arg(long, requires = "tls", value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// The client certificate to present, in PEM format.
    #[arg(long, requires_all = ["tls", "key"], value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// The private key of the client certificate.
    #[arg(long, requires = "cert", value_name = "FILE")]
    pub key: Option<PathBuf>,
}

/// Reads the password in the file that an argument names.
pub(crate) fn read_password(path: &str) -> anyhow::Result<String> {
    daemon::secret_file::read_password(path.as_ref())
}

impl Login {
    /// Returns the password that the flags or the environment give.
    pub fn password(&self) -> Option<String> {
        self.password_from_file.clone().or_else(|| self.password.clone())
    }

    /// Adds the password and the authority of a server's file, unless the flags give their own.
    pub fn complete_from(&mut self, file: &ServerFile) {
        self.password = self.password.take().or_else(|| file.password());
        self.cacert = self.cacert.take().or_else(|| file.authority_for_clients());
        self.tls = self.cacert.is_some();
    }

    /// Returns the same flags with another user and password.
    pub fn as_user(&self, user: Option<String>, password: String) -> Self {
        Self { user, password: Some(password), password_from_file: None, ..self.clone() }
    }

    /// Connects to a proxy and logs in. `tls` and `password` apply unless the flags give others.
    pub fn connect(
        &self,
        address: &str,
        replace: bool,
        tls: Option<Connector>,
        password: Option<String>,
    ) -> anyhow::Result<Destination> {
        let mut destination = Destination::connect(address, self.connector()?.or(tls), replace)?;
        destination.log_in(self.user.as_deref(), self.password().or(password).as_deref())?;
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
        match self.password().or(password) {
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
