//! The flags with which a command authenticates itself to meta: an admin certificate, the cluster's secret, or
//! both.

use std::path::PathBuf;

use anyhow::anyhow;
use daemon::{
    env::Env,
    security::{self, Secret},
    tls::{Files, Role},
};

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Credentials {
    /// Certificate with the role admin, for a cluster with TLS [default: admin.crt beside the authority of the
    /// server's file, or that of `miraft dev --tls`].
    #[arg(long, env = "MIRAFT_TLS_CERT_FILE", requires_all = ["tls_key_file", "tls_ca_cert_file"])]
    tls_cert_file: Option<PathBuf>,
    /// Private key of that certificate.
    #[arg(long, env = "MIRAFT_TLS_KEY_FILE", requires = "tls_cert_file")]
    tls_key_file: Option<PathBuf>,
    /// Certificate of the cluster's authority.
    #[arg(long, env = "MIRAFT_TLS_CA_CERT_FILE", requires = "tls_cert_file")]
    tls_ca_cert_file: Option<PathBuf>,
    /// Secret of the cluster. Other users of the machine can see a flag, so prefer the variable or a file.
    #[arg(long, env = "MIRAFT_CLUSTER_SECRET", hide_env_values = true)]
    cluster_secret: Option<String>,
    /// File that holds the secret of the cluster.
    #[arg(long, env = "MIRAFT_CLUSTER_SECRET_FILE", conflicts_with = "cluster_secret")]
    cluster_secret_file: Option<PathBuf>,
    /// A second secret to try, while the cluster changes from it.
    #[arg(long, env = "MIRAFT_OLD_CLUSTER_SECRET", hide_env_values = true)]
    old_cluster_secret: Option<String>,
    #[arg(skip)]
    configured: Box<ConfiguredSecrets>,
}

/// The secrets in a server's configuration file, which apply unless a flag gives one.
#[derive(Debug, Clone, Default, serde::Deserialize)]
pub(crate) struct ConfiguredSecrets {
    cluster_secret: Option<String>,
    cluster_secret_file: Option<PathBuf>,
    old_cluster_secret: Option<String>,
    old_cluster_secret_file: Option<PathBuf>,
    cluster_secret_required: Option<bool>,
}

impl Credentials {
    /// Returns these credentials with the secret of a configuration file, unless a flag gives one.
    pub fn or_secret(&self, configured: &ConfiguredSecrets) -> Self {
        let is_given = self.cluster_secret.as_ref().is_some_and(|text| !text.is_empty());
        match is_given || self.cluster_secret_file.is_some() {
            true => self.clone(),
            false => Self {
                cluster_secret: configured.cluster_secret.clone(),
                cluster_secret_file: configured.cluster_secret_file.clone(),
                configured: configured.clone().into(),
                ..self.clone()
            },
        }
    }

    /// Returns the certificate that the flags name, or else `found`.
    pub fn files(&self, found: Option<Files>) -> Option<Files> {
        let named = self.tls_cert_file.clone().zip(self.tls_key_file.clone());
        named.map(|(cert, key)| Files { cert, key, ca: self.tls_ca_cert_file.clone() }).or(found)
    }

    /// Returns the environment for calls to meta. `found` is the certificate to use if no flag names one.
    pub fn env(&self, found: Option<Files>) -> anyhow::Result<Env> {
        let files = self.files(found);
        // Clap's error for an invalid value would quote the secret.
        let secret = |text: &Option<String>| {
            text.as_deref()
                .filter(|text| !text.is_empty())
                .map(Secret::new)
                .transpose()
                .map_err(|problem| anyhow!(problem))
        };
        let options = security::Options {
            cluster_secret: secret(&self.cluster_secret)?,
            old_cluster_secret: secret(&self.old_cluster_secret)?
                .or(secret(&self.configured.old_cluster_secret)?),
            old_cluster_secret_file: self.configured.old_cluster_secret_file.clone(),
            cluster_secret_required: self.configured.cluster_secret_required.unwrap_or(true),
            cluster_secret_file: self.cluster_secret_file.clone(),
            ..files.map(security::Options::with_tls).unwrap_or_default()
        };
        Env::real().secured(&options, Role::Admin)
    }
}
