//! Decides who sees the console, by the cluster's ACL users.
//!
//! A viewer logs in with HTTP's basic authentication. While the default user needs no password, only the machine itself
//! is served.

use std::{fmt, net::IpAddr};

use acl::{DEFAULT, User};
use axum::http::{HeaderMap, StatusCode, header, uri::Authority};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use commands::Id;
use daemon::http::Peer;
use topology::Users;

/// The headers with which a reverse proxy names the client that it stands for.
const FORWARDING: [&str; 3] = ["forwarded", "x-forwarded-for", "x-real-ip"];

/// The reason why a request gets no view.
#[derive(Debug, PartialEq, Eq)]
pub enum Refusal {
    /// No meta node tells who the users are. A viewer on this machine is told the cause.
    NoMeta(Option<String>),
    NotLocal,
    NoLogin,
    /// The user may not run the command that the view stands for.
    Forbidden(Id),
}

impl Refusal {
    pub fn status(&self) -> StatusCode {
        match self {
            Self::NoMeta(_) => StatusCode::SERVICE_UNAVAILABLE,
            Self::NoLogin => StatusCode::UNAUTHORIZED,
            Self::NotLocal | Self::Forbidden(_) => StatusCode::FORBIDDEN,
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoMeta(cause) => {
                let cause = cause.as_ref().map(|cause| format!(" ({cause})")).unwrap_or_default();
                write!(f, "No meta node knows the cluster's current state{cause}. `miraft doctor` says what to do.")
            }
            Self::NotLocal => f.write_str(
                "The cluster has no password, so the console only serves its own machine. Open it there as localhost, \
                 also through an SSH tunnel, or set a password with `CONFIG SET requirepass`.",
            ),
            Self::NoLogin => f.write_str("Log in as one of the cluster's users. With `requirepass`, the user's name is `default`."),
            Self::Forbidden(Id::AclLog) => f.write_str("This view needs a user who may run `ACL LOG` and read all keys."),
            Self::Forbidden(command) => write!(f, "This view needs a user who may run `{}`.", command.spec().full_name.replace('|', " ").to_uppercase()),
        }
    }
}

/// Returns true if a request comes from this machine, and not from a foreign page whose name resolves to it.
pub fn is_local(peer: Peer, headers: &HeaderMap) -> bool {
    let remote = peer.remote.ip().to_canonical();
    let local = peer.local.ip().to_canonical();
    (remote.is_loopback() || remote == local) && is_direct(headers)
}

/// Returns true if a request names the server by its address or as localhost, and has passed no reverse proxy.
pub fn is_direct(headers: &HeaderMap) -> bool {
    let authority = headers.get(header::HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let is_plain = |host: &str| {
        host.eq_ignore_ascii_case("localhost") || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
    };
    authority.is_some_and(|authority| is_plain(authority.host()))
        && !FORWARDING.iter().any(|name| headers.contains_key(*name))
}

/// A user who was admitted.
pub struct Viewer {
    /// The name with which the user has logged in; `None` if the cluster has no password.
    pub name: Option<Vec<u8>>,
    password: Vec<u8>,
    user: User,
}

impl Viewer {
    pub fn admit(users: &Users, is_local: bool, headers: &HeaderMap) -> Result<Self, Refusal> {
        let find = |name: &[u8]| match users.by_name.get(&acl::latin1(name)) {
            Some(stored) => User::from_state(&stored.rules),
            None => (users.revision == 0 && name == DEFAULT).then(User::unrestricted),
        };
        if let Some(user) = find(DEFAULT).filter(User::is_open) {
            return if is_local {
                Ok(Self { name: None, password: Vec::new(), user })
            } else {
                Err(Refusal::NotLocal)
            };
        }
        let (name, password) = credentials(headers).ok_or(Refusal::NoLogin)?;
        let user = find(&name).filter(|user| user.accepts_password(&password)).ok_or(Refusal::NoLogin)?;
        Ok(Self { name: Some(name), password, user })
    }

    /// Returns the name and the password with which the user has logged in.
    pub fn login(&self) -> Option<(&[u8], &[u8])> {
        Some((self.name.as_deref()?, &self.password))
    }

    /// Returns the user's login for the doctor, if the user may run the commands that it sends to proxies.
    pub fn for_doctor(&self) -> doctor::ProxyAccess {
        let may_probe = [Id::Ping, Id::ClusterMyid, Id::ClusterNodes, Id::ClusterInfo]
            .into_iter()
            .all(|id| self.may_run(id));
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).ok();
        let (user, password) = self
            .login()
            .filter(|_| may_probe)
            .and_then(|(name, password)| text(name).zip(text(password)))
            .unzip();
        doctor::ProxyAccess { user, password, ..Default::default() }
    }

    pub fn may_run(&self, command: Id) -> bool {
        let spec = command.spec();
        let words: Vec<&[u8]> = spec.full_name.split('|').skip(1).map(str::as_bytes).collect();
        self.user.selectors.iter().any(|selector| selector.commands.allows(spec, &words))
    }

    /// Returns true if the user may read the key in the database. `None` stands for every database or every key.
    pub fn may_read(&self, db: Option<u8>, key: Option<&[u8]>) -> bool {
        self.user.may_read(db, key)
    }
}

/// Returns the name and the password of a request. An empty name means the default user, as in a URL for Redis.
pub fn credentials(headers: &HeaderMap) -> Option<(Vec<u8>, Vec<u8>)> {
    let (scheme, encoded) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let decoded = STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let (name, password) = decoded.split_at(decoded.iter().position(|&byte| byte == b':')?);
    Some((if name.is_empty() { DEFAULT } else { name }.to_vec(), password[1..].to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_machine_itself_under_a_plain_name_is_local() {
        for (remote, host, further, expected) in [
            ("127.0.0.1:1", "localhost:8080", "accept", true),
            ("[::ffff:127.0.0.1]:1", "[::1]:8080", "accept", true),
            ("10.0.0.1:1", "10.0.0.1:8080", "accept", true),
            ("10.0.0.2:1", "localhost:8080", "accept", false),
            ("127.0.0.1:1", "rebound.example:8080", "accept", false),
            ("127.0.0.1:1", "localhost.example", "accept", false),
            ("127.0.0.1:1", "localhost:8080", "x-forwarded-for", false),
        ] {
            let peer = Peer { remote: remote.parse().unwrap(), local: ([10, 0, 0, 1], 8080).into() };
            let headers = [("host", host), (further, "x")]
                .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            assert_eq!(is_local(peer, &HeaderMap::from_iter(headers)), expected, "{remote} {host} {further}");
        }
    }
}
