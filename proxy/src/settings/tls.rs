//! The `tls-*` parameters of CONFIG. Changes apply to new connections.
//!
//! The paths are fixed, because a certificate is replaced by replacing its files.

use std::path::PathBuf;

use bytes::Bytes;
use daemon::tls::ClientAuth;
use parking_lot::Mutex;

use super::{SetError, immutable, index_of};
use crate::{
    clients::{ClientInfo, ListenerKind},
    options::{Options, PortTls, UserField},
};

const AUTH_WORDS: [(&str, ClientAuth); 3] =
    [("no", ClientAuth::No), ("yes", ClientAuth::Yes), ("optional", ClientAuth::Optional)];
const USER_WORDS: [(&str, UserField); 2] = [("CN", UserField::CommonName), ("off", UserField::Off)];

/// A parameter that [`TlsSettings`] stores.
#[derive(Clone, Copy)]
pub enum TlsParameter {
    /// A placeholder: CONFIG GET fills it in from [`TlsSettings::port_of`].
    Port,
    CertFile,
    KeyFile,
    CaCertFile,
    AuthClients,
    AuthClientsUser,
}

/// The settings of TLS for clients.
#[derive(Debug)]
pub struct TlsSettings {
    /// The value of `tls-auth-clients`.
    pub auth: Mutex<ClientAuth>,
    /// The value of `tls-auth-clients-user`.
    pub user_field: Mutex<UserField>,
    cert_file: Bytes,
    key_file: Bytes,
    ca_cert_file: Bytes,
    /// True if any port accepts TLS.
    is_on: bool,
    cluster_listener: PortTls,
    plain_listener: PortTls,
    /// The port of `tls_listen`.
    separate_port: Option<u16>,
}

impl TlsSettings {
    pub(super) fn new(options: &Options) -> Self {
        let shown = |path: &Option<PathBuf>| {
            path.as_ref().map(|path| Bytes::from(path.display().to_string())).unwrap_or_default()
        };
        Self {
            auth: Mutex::new(options.tls_auth_clients),
            user_field: Mutex::new(options.tls_auth_clients_user),
            cert_file: shown(&options.tls_cert_file),
            key_file: shown(&options.tls_key_file),
            ca_cert_file: shown(&options.tls_ca_cert_file),
            is_on: options.serves_tls(),
            cluster_listener: options.cluster_listener_tls,
            plain_listener: options.plain_listener_tls,
            separate_port: options.tls_listen.as_ref().and_then(|addr| addr.rsplit_once(':')?.1.parse().ok()),
        }
    }

    /// Returns the port on which the client's listener accepts TLS, if there is one.
    pub fn port_of(&self, client: &ClientInfo) -> Option<u16> {
        match (client.listener, self.cluster_listener, self.plain_listener) {
            (ListenerKind::Cluster, PortTls::No, _) => None,
            (ListenerKind::Plain, _, PortTls::No) => self.separate_port,
            (ListenerKind::Sentinel, ..) => None,
            _ => Some(client.local.port()),
        }
    }

    pub(super) fn value(&self, parameter: TlsParameter) -> Bytes {
        match parameter {
            TlsParameter::Port => Bytes::from_static(b"0"),
            TlsParameter::CertFile => self.cert_file.clone(),
            TlsParameter::KeyFile => self.key_file.clone(),
            TlsParameter::CaCertFile => self.ca_cert_file.clone(),
            TlsParameter::AuthClients => word_for(*self.auth.lock(), AUTH_WORDS),
            TlsParameter::AuthClientsUser => word_for(*self.user_field.lock(), USER_WORDS),
        }
    }

    pub(super) fn set(&self, parameter: TlsParameter, value: &[u8]) -> Result<(), SetError> {
        match parameter {
            TlsParameter::AuthClients => {
                let auth = parse(value, AUTH_WORDS)?;
                if auth != ClientAuth::No && self.is_on && self.ca_cert_file.is_empty() {
                    let text = "certificates cannot be checked: start the proxy with `tls_ca_cert_file`";
                    return Err(SetError::Refused(text.to_owned()));
                }
                *self.auth.lock() = auth;
            }
            TlsParameter::AuthClientsUser => *self.user_field.lock() = parse(value, USER_WORDS)?,
            TlsParameter::Port if self.is_on || value != b"0" => {
                return Err(immutable(
                    "the options `cluster_listener_tls`, `plain_listener_tls` and `tls_listen` of the proxy say it",
                ));
            }
            _ if self.value(parameter) == value => {}
            _ => return Err(immutable("replace the file itself, and the proxy reads it again")),
        }
        Ok(())
    }
}

fn word_for<T: PartialEq, const N: usize>(value: T, words: [(&'static str, T); N]) -> Bytes {
    words
        .into_iter()
        .find(|(_, known)| *known == value)
        .map(|(word, _)| Bytes::from(word))
        .unwrap_or_default()
}

fn parse<T: Copy, const N: usize>(value: &[u8], words: [(&str, T); N]) -> Result<T, SetError> {
    index_of(value, &words.map(|(word, _)| word)).map(|at| words[at].1)
}
