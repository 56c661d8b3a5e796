//! The flags with which a command that writes keys logs in to a proxy.

use std::path::PathBuf;

use daemon::tls::Connector;
use import::Destination;

#[derive(Debug, clap::Args)]
pub(crate) struct Login {
    /// The user to log in as [default: default].
    #[arg(long, requires = "password")]
    user: Option<String>,
    /// The password to log in with.
    #[arg(long, env = "REDISCLI_AUTH", hide_env_values = true)]
    password: Option<String>,
    /// Connect with TLS.
    #[arg(long, requires = "cacert")]
    tls: bool,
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
        let identity = self.cert.as_deref().zip(self.key.as_deref());
        let named = self.cacert.as_deref().map(|ca| Connector::new(ca, identity)).transpose()?;
        let mut destination = Destination::connect(address, named.or(tls), replace)?;
        destination.log_in(self.user.as_deref(), self.password.clone().or(password).as_deref())?;
        Ok(destination)
    }
}
