//! The facts that Miraft reads from a certificate: its common name, hosts, roles and its period of validity.

use std::{fmt, net::IpAddr, str::FromStr, time::Duration};

use x509_cert::{
    Certificate,
    der::{DateTime, Decode as _},
    ext::pkix::{SubjectAltName, name::GeneralName},
};

/// The role of a node, or that of an operator's tool. A certificate names the roles that its holder may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Proxy,
    Storage,
    Meta,
    /// An operator's tool, such as the CLI.
    Admin,
}

impl Role {
    pub const ALL: [Self; 4] = [Self::Proxy, Self::Storage, Self::Meta, Self::Admin];

    pub fn name(self) -> &'static str {
        match self {
            Self::Proxy => "proxy",
            Self::Storage => "storage",
            Self::Meta => "meta",
            Self::Admin => "admin",
        }
    }

    /// Returns the URI that grants this role as a subject alternative name of a certificate.
    pub fn uri(self) -> String {
        format!("urn:miraft:role:{self}")
    }
}

impl fmt::Display for Role {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

impl FromStr for Role {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = Self::ALL.into_iter().find(|role| role.name() == text);
        found.ok_or("the roles are proxy, storage, meta and admin")
    }
}

/// The holder of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The first common name (CN) of the certificate's subject.
    pub common_name: Option<String>,
    /// The DNS names and IP addresses among the subject alternative names.
    pub hosts: Vec<String>,
    pub roles: Vec<Role>,
    /// The start of the certificate's validity, in seconds since the Unix epoch.
    pub not_before_s: u64,
    /// The end of the certificate's validity, in seconds since the Unix epoch.
    pub not_after_s: u64,
}

impl Peer {
    /// Parses a certificate in DER, without verifying it. Returns `None` if it is malformed.
    pub(super) fn of(der: &[u8]) -> Option<Self> {
        let certificate = Certificate::from_der(der).ok()?;
        let signed = certificate.tbs_certificate();
        let names = signed.get_extension::<SubjectAltName>().ok()?.map_or(Vec::new(), |(_, names)| names.0);
        let is_named = |role: &Role| {
            names.iter().any(
                |name| matches!(name, GeneralName::UniformResourceIdentifier(uri) if uri.as_str() == role.uri()),
            )
        };
        Some(Self {
            common_name: signed.subject().common_name().ok().flatten().map(String::from),
            hosts: names.iter().filter_map(host).collect(),
            roles: Role::ALL.into_iter().filter(is_named).collect(),
            not_before_s: signed.validity().not_before.to_unix_duration().as_secs(),
            not_after_s: signed.validity().not_after.to_unix_duration().as_secs(),
        })
    }

    /// Describes the roles for a message: "no role", "the role proxy" or "the roles storage, meta".
    pub fn roles_text(&self) -> String {
        let names: Vec<&str> = self.roles.iter().map(|role| role.name()).collect();
        match names[..] {
            [] => "no role".to_owned(),
            [name] => format!("the role {name}"),
            _ => format!("the roles {}", names.join(", ")),
        }
    }
}

fn host(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::DnsName(name) => Some(name.as_str().to_owned()),
        GeneralName::IpAddress(octets) => {
            let short = <[u8; 4]>::try_from(octets.as_bytes()).map(IpAddr::from);
            let address = short.or_else(|_| <[u8; 16]>::try_from(octets.as_bytes()).map(IpAddr::from));
            Some(address.ok()?.to_string())
        }
        _ => None,
    }
}

/// Formats seconds since the Unix epoch as in `2030-01-31T12:00:00Z`.
pub fn date(unix_s: u64) -> String {
    DateTime::from_unix_duration(Duration::from_secs(unix_s)).unwrap_or(DateTime::INFINITY).to_string()
}
