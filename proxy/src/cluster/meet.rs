//! Resolves the address given to CLUSTER MEET to a proxy id. If no proxy announces that address, the address
//! is sent CLUSTER MYID, so that any address that reaches a proxy works.

use std::{io, time::Duration};

use client::{Connection, Limits, TLS_REQUIRED};
use daemon::env::Env;
use resp::Reply;
use tokio::time::timeout;
use topology::{ClusterState, ProxyId};

const MYID_TIMEOUT: Duration = Duration::from_secs(2);
/// The limits of the reply to CLUSTER MYID, which is 40 hex digits or an error.
const LIMITS: Limits = Limits { bulk_bytes: 40, ..Limits::lines(1024) };

/// Returns the id of the live proxy that announces `host:port`.
pub fn announced_at(state: &ClusterState, host: &str, port: u16) -> Option<ProxyId> {
    let is_host = |known: &str| !known.is_empty() && known.eq_ignore_ascii_case(host);
    let mut proxies = state.proxies.iter();
    let found = proxies.find(|(_, proxy)| {
        let host = is_host(&proxy.announce_host) || is_host(&proxy.announce_hostname);
        host && proxy.announce_port == port && proxy.live
    });
    found.map(|(id, _)| id.clone())
}

/// Sends CLUSTER MYID to `host:port` and returns the id if it belongs to a proxy of this cluster. No password
/// is sent, because the address is not trusted.
pub async fn fetch_id(env: &Env, state: &ClusterState, host: &str, port: u16) -> Result<ProxyId, Reply> {
    let error = |text: String| Reply::error(format!("ERR {text}"));
    let answer = timeout(MYID_TIMEOUT, async {
        my_id(Connection::open(&*env.net, &address_of(host, port), LIMITS).await?).await
    })
    .await;
    let Ok(Ok(answer)) = answer else {
        return Err(error(format!("No node can be reached at {host}:{port}")));
    };
    match answer {
        MyId::Is(shown) => state.by_shown_id(&shown).map(|(id, _)| id.clone()),
        MyId::Refused => {
            let text = "does not say who it is: name it by the address that it announces";
            return Err(error(format!("The node at {host}:{port} {text}")));
        }
        MyId::None => None,
    }
    .ok_or_else(|| {
        let text = "belongs to another cluster: it is not known to this one's meta service";
        error(format!("The node at {host}:{port} {text}"))
    })
}

/// The outcome of sending CLUSTER MYID to another node.
#[derive(Debug, PartialEq, Eq)]
enum MyId {
    Is(String),
    /// The node refused to reply, because it requires a password or TLS, or is in protected mode.
    Refused,
    None,
}

/// Formats host and port as an address to connect to, with brackets around an IPv6 host.
pub fn address_of(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

async fn my_id(mut connection: Connection) -> io::Result<MyId> {
    const REFUSALS: [&str; 3] = ["NOAUTH", "DENIED", TLS_REQUIRED];
    Ok(match connection.call(&["CLUSTER", "MYID"]).await {
        Ok(client::Reply::Bulk(id)) => str::from_utf8(&id)
            .ok()
            .and_then(ProxyId::parse)
            .map_or(MyId::None, |id| MyId::Is(id.to_string())),
        // The error of protected mode may be longer than a line is allowed to be.
        Ok(client::Reply::Foreign(line)) if line.starts_with(b"-DENIED") => MyId::Refused,
        Ok(client::Reply::Error(text)) if REFUSALS.iter().any(|code| text.starts_with(code.as_bytes())) => {
            MyId::Refused
        }
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
        _ => MyId::None,
    })
}

#[cfg(test)]
mod tests {
    use tokio::io::{join, sink};

    use super::*;

    async fn id_in(answer: impl Into<Vec<u8>>) -> MyId {
        let server = join(io::Cursor::new(answer.into()), sink());
        my_id(Connection::new(Box::new(server), LIMITS)).await.unwrap()
    }

    #[tokio::test]
    async fn an_id_is_found_once_it_is_whole() {
        let id = ProxyId::of_address("h", 1).to_string();
        assert_eq!(id_in(format!("$40\r\n{id}\r\n")).await, MyId::Is(id.clone()));
        assert_eq!(id_in(format!("$40\r\n{id}")).await, MyId::None, "not complete");
        assert_eq!(id_in("-NOAUTH\r\n").await, MyId::Refused);
        assert_eq!(id_in(format!("-DENIED {}\r\n", "long ".repeat(300))).await, MyId::Refused);
        assert_eq!(id_in([0xff, b'$']).await, MyId::None);
    }
}
