//! The options for TLS and the cluster's secret, which every server has.

use std::{net::SocketAddr, path::PathBuf};

use anyhow::anyhow;
use serde::{Deserialize, Serialize};

use super::Secret;
use crate::{
    config::Inspection,
    host::SystemClock,
    secret_file,
    tls::{Credentials, Files, Role},
};

/// The use of TLS between Miraft's processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    No,
    /// TLS is used with every peer that has it, and peers without it are trusted.
    Optional,
    Yes,
}

/// Declares the options of a server like [`options!`](crate::options), and appends those of
/// [`security::Options`](crate::security::Options). The methods `security` and `with_security` get and set them.
#[macro_export]
macro_rules! server_options {
    ($(#[$meta:meta])* $vis:vis struct $name:ident $about:tt { $($own:tt)* }) => {
        $crate::server_options! {
            @append [$(#[$meta])* $vis struct] $name $about { $($own)* }
            /// Path of this process's certificate chain in PEM format. Changed certificate, key and CA files take
            /// effect without a restart.
            tls_cert_file: Option<std::path::PathBuf> = None,
            /// Path of the certificate's private key in PEM format, without a passphrase.
            tls_key_file: Option<std::path::PathBuf> = None,
            /// Path of the PEM file with the authorities whose certificates are accepted.
            tls_ca_cert_file: Option<std::path::PathBuf> = None,
            /// Mutual TLS between Miraft's processes: no, yes, or optional (used where both sides have it, while
            /// it is introduced).
            tls_cluster: $crate::security::TlsMode = $crate::security::TlsMode::No,
            /// Path of a separate certificate for `tls_cluster`. Unset: `tls_cert_file`.
            tls_cluster_cert_file: Option<std::path::PathBuf> = None,
            /// Path of the key of `tls_cluster_cert_file`. Unset: `tls_key_file`.
            tls_cluster_key_file: Option<std::path::PathBuf> = None,
            /// Path of separate authorities for `tls_cluster`. Unset: `tls_ca_cert_file`.
            tls_cluster_ca_cert_file: Option<std::path::PathBuf> = None,
            /// Serve `http_listen` as HTTPS, with `tls_cert_file`. Its clients need no certificate.
            tls_http: bool = false,
            /// While the cluster has no password, show the console only to this machine. Turn this off in a container
            /// whose port is published only on its host's loopback interface.
            protected_console: bool = true,
            /// Secret of at least 16 characters that all processes of the cluster share. Other users of the
            /// machine can see a flag, so prefer the variable or a file.
            cluster_secret: Option<$crate::security::Secret> = None,
            /// Path of a file that holds `cluster_secret`. It is read at start-up.
            cluster_secret_file: Option<std::path::PathBuf> = None,
            /// A second secret that is valid too, while the cluster changes from it to `cluster_secret`.
            old_cluster_secret: Option<$crate::security::Secret> = None,
            /// Path of a file that holds `old_cluster_secret`.
            old_cluster_secret_file: Option<std::path::PathBuf> = None,
            /// Refuse processes that do not know the secret, if one is set. Turn this off while the secret is
            /// introduced.
            cluster_secret_required: bool = true,
            /// Let a meta or storage node listen beyond loopback with neither a secret nor `tls_cluster`, so that
            /// anyone who reaches it can read and change all data. If false, it refuses to start.
            allow_open_ports: bool = true,
            /// Log an error at the start for each port that `allow_open_ports` leaves open, and refuse to start a new server
            /// that has a password too. Turn this off if everyone who reaches the network may use all data.
            warn_of_open_ports: bool = true,
        }
    };
    (
        @append [$($head:tt)*] $name:ident $about:tt { $($own:tt)* }
        $( $(#[doc = $doc:literal])+ $field:ident : $ty:ty = $default:expr, )+
    ) => {
        $crate::options! {
            $($head)* $name $about { $($own)* $( $(#[doc = $doc])+ pub $field: $ty = $default, )+ }
        }

        impl $name {
            /// Returns the options for TLS and the cluster's secret.
            pub fn security(&self) -> $crate::security::Options {
                $crate::security::Options { $( $field: self.$field.clone(), )+ }
            }

            /// Replaces the options for TLS and the cluster's secret.
            pub fn with_security(mut self, security: $crate::security::Options) -> Self {
                $( self.$field = security.$field; )+
                self
            }
        }
    };
}

server_options! {
    /// The options for TLS and the cluster's secret.
    pub struct Options("miraft", "security") {}
}

impl Options {
    /// Returns the options of a process that requires TLS between processes, with this certificate.
    pub fn with_tls(files: Files) -> Self {
        let tls_cert_file = Some(files.cert);
        let tls_key_file = Some(files.key);
        Self {
            tls_cluster: TlsMode::Yes,
            tls_cert_file,
            tls_key_file,
            tls_ca_cert_file: files.ca,
            ..Self::default()
        }
    }

    /// Returns a (key, advice) pair for each option that is missing or conflicts with another.
    pub fn problems(&self) -> Vec<(&'static str, String)> {
        const FOR_CLUSTER: &str =
            "is needed for `tls_cluster`: give its path, or make the files with `miraft certs`";
        const FOR_HTTP: &str =
            "is needed for `tls_http`: give its path, or make the files with `miraft certs`";
        let (inside, [cert, key, ca]) = (self.tls_cluster != TlsMode::No, self.cluster_paths());
        let rules = [
            (inside && cert.is_none(), "tls_cert_file", FOR_CLUSTER),
            (inside && key.is_none(), "tls_key_file", FOR_CLUSTER),
            (inside && ca.is_none(), "tls_ca_cert_file", FOR_CLUSTER),
            (self.tls_http && self.tls_cert_file.is_none(), "tls_cert_file", FOR_HTTP),
            (self.tls_http && self.tls_key_file.is_none(), "tls_key_file", FOR_HTTP),
            (
                self.cluster_secret.is_some() && self.cluster_secret_file.is_some(),
                "cluster_secret_file",
                "conflicts with `cluster_secret`: set only one of them",
            ),
            (
                self.old_cluster_secret.is_some() && self.old_cluster_secret_file.is_some(),
                "old_cluster_secret_file",
                "conflicts with `old_cluster_secret`: set only one of them",
            ),
            (
                (self.old_cluster_secret.is_some() || self.old_cluster_secret_file.is_some())
                    && !self.has_secret(),
                "cluster_secret",
                "is needed beside `old_cluster_secret`: give the new secret",
            ),
        ];
        rules.into_iter().filter(|rule| rule.0).map(|(_, key, advice)| (key, advice.to_owned())).collect()
    }

    /// Loads the certificates and the secret as the start of a process with `role` will, and reports what fails.
    pub fn inspect(&self, role: Role, inspection: &mut Inspection) {
        let clock = std::sync::Arc::new(SystemClock);
        if let Some(files) = self.cluster_files() {
            inspection.certificate("tls_cluster", Credentials::load_for(role, files, clock.clone()));
        }
        if let Some(files) = self.http_files() {
            inspection.certificate("tls_http", Credentials::load(files, clock));
        }
        if let Err(error) = self.secrets() {
            let is_of_old = Self { old_cluster_secret_file: None, ..self.clone() }.secrets().is_ok();
            inspection
                .report(if is_of_old { "old_cluster_secret_file" } else { "cluster_secret_file" }, error);
        }
    }

    /// Reports a gRPC listener on `listen` that `allow_open_ports` forbids.
    pub fn inspect_listener(&self, listen: &str, inspection: &mut Inspection) {
        let has_none = self.tls_cluster == TlsMode::No && !self.has_secret();
        if has_none && !self.allow_open_ports && self.is_open_at(listen) {
            let advice = "is needed, because anyone on the network could read and change all data: give every \
                machine the same output of `openssl rand -hex 32`, or use `tls_cluster`";
            inspection.report("cluster_secret", advice);
        }
    }

    /// Returns true if a gRPC listener on `listen` would obey anyone on the network.
    pub fn is_open_at(&self, listen: &str) -> bool {
        let is_loopback = listen.parse().is_ok_and(|at: SocketAddr| at.ip().to_canonical().is_loopback());
        let is_closed = self.tls_cluster == TlsMode::Yes || self.has_secret() && self.cluster_secret_required;
        !(is_closed || is_loopback || listen.starts_with("localhost:"))
    }

    /// Returns true if a secret or its file is named.
    pub fn has_secret(&self) -> bool {
        self.cluster_secret.is_some() || self.cluster_secret_file.is_some()
    }

    /// Returns the certificate for connections between processes, or `None` if they do not use TLS.
    pub(super) fn cluster_files(&self) -> Option<Files> {
        let [cert, key, ca] = self.cluster_paths();
        (self.tls_cluster != TlsMode::No).then_some(Files { cert: cert?, key: key?, ca })
    }

    fn cluster_paths(&self) -> [Option<PathBuf>; 3] {
        [
            (&self.tls_cluster_cert_file, &self.tls_cert_file),
            (&self.tls_cluster_key_file, &self.tls_key_file),
            (&self.tls_cluster_ca_cert_file, &self.tls_ca_cert_file),
        ]
        .map(|(separate, common)| separate.as_ref().or(common.as_ref()).cloned())
    }

    /// Returns the certificate of the HTTP listener, or `None` if it does not use TLS.
    pub(super) fn http_files(&self) -> Option<Files> {
        self.tls_http.then_some(Files {
            cert: self.tls_cert_file.clone()?,
            key: self.tls_key_file.clone()?,
            ca: None,
        })
    }

    /// Returns the valid secrets, the current one first. Reads their files if any are named.
    pub(super) fn secrets(&self) -> anyhow::Result<Vec<Secret>> {
        [
            (&self.cluster_secret, &self.cluster_secret_file),
            (&self.old_cluster_secret, &self.old_cluster_secret_file),
        ]
        .into_iter()
        .filter_map(|(given, file)| file.as_deref().map(Self::read_secret).or(given.clone().map(Ok)))
        .collect()
    }

    fn read_secret(path: &std::path::Path) -> anyhow::Result<Secret> {
        Secret::new(&secret_file::read_text(path)?)
            .map_err(|problem| anyhow!("{}: {problem}", path.display()))
    }
}
