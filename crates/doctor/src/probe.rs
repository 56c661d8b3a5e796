//! Probes a proxy as a Redis client would, and checks that a storage node accepts connections. Any kind of
//! response is classified, because a wrong address may lead to any server.

use std::{io, time::Duration};

use client::{Connection, Limits};
use daemon::{env::Env, tls::HandshakeError};
use tokio::time::timeout;

use super::{
    ProxyAccess,
    nodes_text::{NodeLine, parse},
};

const TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout for CLUSTER NODES, which a proxy without a lease of meta delays.
const TOPOLOGY_TIMEOUT: Duration = Duration::from_secs(2);
const LIMITS: Limits = Limits { bulk_bytes: 16 << 20, ..Limits::lines(4 << 10) };

/// The kind of server found at a proxy's announced address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProbeResult {
    Unreachable(String),
    /// An HTTP server replied.
    Http,
    /// A server that does not speak RESP replied with this line.
    NotRedis(String),
    /// A Redis server refused PING with this error, because it needs a password.
    AuthRequired(String),
    /// A Redis server refused PING with this error, because it cannot serve.
    Refuses(String),
    /// A Redis server refused PING, because a script keeps it busy.
    Busy,
    /// A proxy that accepts only TLS could not be asked, for this reason.
    TlsRequired(String),
    /// A proxy has a certificate that clients refuse, for this reason.
    BadCertificate(String),
    /// A Redis server without cluster support replied, such as a proxy's plain listener.
    Plain,
    Node(NodeReplies),
}

/// A cluster node's replies to CLUSTER MYID, NODES and INFO.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeReplies {
    pub my_id: String,
    /// The parsed output of CLUSTER NODES, or the reason why there is none.
    pub nodes: Result<Vec<NodeLine>, String>,
    /// True if every group answers the proxy's own reads, by CLUSTER INFO; `None` if the proxy does not say.
    pub serves: Option<bool>,
}

/// Probes a proxy's address with PING and CLUSTER commands. If it is known that the proxy `needs_login`, no command is sent
/// that would count as an error there.
pub(super) async fn proxy(address: &str, access: &ProxyAccess, needs_login: bool) -> ProbeResult {
    match timeout(TIMEOUT, ask_proxy(address, access, needs_login)).await {
        Ok(Ok(reached)) => reached,
        Ok(Err(error)) => ProbeResult::Unreachable(error.to_string()),
        Err(_) => ProbeResult::Unreachable(format!("no answer within {} s", TIMEOUT.as_secs())),
    }
}

/// Checks that a TCP connection to `address` can be opened.
pub(super) async fn listener(address: &str) -> Result<(), String> {
    match timeout(TIMEOUT, connect(address)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("no connection within {} s", TIMEOUT.as_secs())),
    }
}

/// Returns an address with the shorter time of two TCP connections to it, if it accepts them.
pub(super) async fn round_trip(address: String) -> Option<(String, Duration)> {
    let timed = async || {
        let began = tokio::time::Instant::now();
        listener(&address).await.ok().map(|()| began.elapsed())
    };
    let shortest = timed().await?.min(timed().await?);
    Some((address, shortest))
}

async fn ask_proxy(address: &str, access: &ProxyAccess, needs_login: bool) -> io::Result<ProbeResult> {
    let result = ask_over(connect(address).await?, access, needs_login).await?;
    let (ProbeResult::TlsRequired(_), Some(tls)) = (&result, &access.tls) else { return Ok(result) };
    // A failure need not be a fault, because clients may have another authority than the doctor.
    let failed = |error: String| ProbeResult::TlsRequired(format!("the doctor cannot connect: {error}"));
    Ok(match connect(address).await?.secure(tls, address).await {
        // The certificate may log the doctor in, which RESET would undo.
        Ok(secured) => ask_over(secured, access, needs_login && access.password.is_some())
            .await
            .unwrap_or_else(|error| failed(error.to_string())),
        Err(
            error @ (HandshakeError::WrongHost | HandshakeError::Expired(_) | HandshakeError::NotYetValid(_)),
        ) => ProbeResult::BadCertificate(error.to_string()),
        Err(error) => failed(error.to_string()),
    })
}

async fn ask_over(
    mut connection: Connection,
    access: &ProxyAccess,
    needs_login: bool,
) -> io::Result<ProbeResult> {
    let mut pong = ask(&mut connection, &[if needs_login { "RESET" } else { "PING" }]).await?;
    // That command comes first, so that the password is never sent in plain text to a port that requires TLS.
    if matches!(&pong, Reply::Error(text) if text == client::TLS_REQUIRED) {
        return Ok(ProbeResult::TlsRequired("the doctor has no certificate".to_owned()));
    }
    if matches!(&pong, Reply::Text(text) | Reply::Error(text) if text == "RESET" || text.starts_with("NOAUTH"))
    {
        match &access.password {
            // PING shows whether AUTH has worked.
            Some(password) => {
                _ = ask(&mut connection, &["AUTH", access.user.as_deref().unwrap_or("default"), password])
                    .await?
            }
            None => return Ok(ProbeResult::AuthRequired("NOAUTH Authentication required.".to_owned())),
        }
        pong = ask(&mut connection, &["PING"]).await?;
    }
    match pong {
        Reply::Text(text) if text == "PONG" => {}
        Reply::Error(text) if ["CLUSTERDOWN", "LOADING"].iter().any(|code| text.starts_with(code)) => {
            return Ok(ProbeResult::Refuses(text));
        }
        Reply::Error(text) if text.starts_with("BUSY ") => return Ok(ProbeResult::Busy),
        Reply::Error(text) => return Ok(ProbeResult::AuthRequired(text)),
        Reply::Foreign(line) if line.starts_with("HTTP/") => return Ok(ProbeResult::Http),
        Reply::Text(line) | Reply::Foreign(line) => return Ok(ProbeResult::NotRedis(line)),
    }
    let my_id = match ask(&mut connection, &["CLUSTER", "MYID"]).await? {
        Reply::Text(id) => id,
        Reply::Error(text) if text.starts_with("NOPERM") || text.starts_with("ERR unknown command") => {
            return Ok(ProbeResult::AuthRequired(text));
        }
        Reply::Error(text) if text.starts_with("BUSY ") => return Ok(ProbeResult::Busy),
        Reply::Error(_) => return Ok(ProbeResult::Plain),
        Reply::Foreign(line) => return Ok(ProbeResult::NotRedis(line)),
    };
    // Without a name, this reading of the slots would count for the plain clients on the doctor's machine.
    ask(&mut connection, &["CLIENT", "SETINFO", "LIB-NAME", "miraft-doctor"]).await?;
    let nodes = ask_cluster(&mut connection, "NODES").await.and_then(|text| parse(&text));
    // After a timeout, the late reply would be taken for that of the next command.
    let info = if nodes.is_ok() { ask_cluster(&mut connection, "INFO").await.ok() } else { None };
    let serves = info.map(|info| info.contains("cluster_state:ok"));
    Ok(ProbeResult::Node(NodeReplies { my_id, nodes, serves }))
}

/// Returns the text of a CLUSTER command's reply, or the reason why there is none.
async fn ask_cluster(connection: &mut Connection, subcommand: &str) -> Result<String, String> {
    match timeout(TOPOLOGY_TIMEOUT, ask(connection, &["CLUSTER", subcommand])).await {
        Ok(Ok(Reply::Text(text))) => Ok(text),
        Ok(Ok(Reply::Error(line) | Reply::Foreign(line))) => Err(line),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("no answer within {} s", TOPOLOGY_TIMEOUT.as_secs())),
    }
}

/// A reply as text that can be shown.
enum Reply {
    Text(String),
    Error(String),
    /// A line that is not a RESP status, error or bulk string.
    Foreign(String),
}

async fn ask(connection: &mut Connection, words: &[&str]) -> io::Result<Reply> {
    let printable = |line: &[u8]| String::from_utf8_lossy(line).trim_end().replace(char::is_control, "·");
    Ok(match connection.call(words).await? {
        client::Reply::Status(line) => Reply::Text(printable(&line)),
        client::Reply::Bulk(text) => Reply::Text(String::from_utf8_lossy(&text).into_owned()),
        client::Reply::Error(line) => Reply::Error(printable(&line)),
        client::Reply::Int(number) => Reply::Foreign(format!(":{number}")),
        client::Reply::Foreign(line) => Reply::Foreign(printable(&line)),
    })
}

async fn connect(address: &str) -> io::Result<Connection> {
    Connection::open(&*Env::real().net, address, LIMITS).await
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    /// Starts a fake server that sends the next of `answers` for each request, and returns its address.
    async fn server(answers: &'static [&'static str]) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 1024];
            for answer in answers {
                if stream.read(&mut request).await.unwrap() == 0 {
                    return;
                }
                stream.write_all(answer.as_bytes()).await.unwrap();
            }
        });
        address
    }

    #[tokio::test]
    async fn each_kind_of_server_is_recognised() {
        const NODE: &str = "$4\r\nabcd\r\n";
        const NODES: &str = "$48\r\nabcd 1.2.3.4:7000@17000 myself,master - 0 0 1 c\n\r\n";
        type Case = (&'static [&'static str], fn(&ProbeResult) -> bool);
        let cases: [Case; 7] = [
            (&["-CLUSTERDOWN cut off\r\n"], |seen| matches!(seen, ProbeResult::Refuses(_))),
            (&["HTTP/1.1 400 Bad Request\r\n\r\n"], |seen| *seen == ProbeResult::Http),
            (&["\u{1}\u{2}binary\n"], |seen| matches!(seen, ProbeResult::NotRedis(_))),
            (&["-NOAUTH Authentication required.\r\n"], |seen| matches!(seen, ProbeResult::AuthRequired(_))),
            (&["+PONG\r\n", "-ERR This instance has cluster support disabled\r\n"], |seen| {
                *seen == ProbeResult::Plain
            }),
            (
                &["+PONG\r\n", NODE, "+OK\r\n", NODES],
                |seen| matches!(seen, ProbeResult::Node(replies) if replies.my_id == "abcd" && replies.nodes.is_ok()),
            ),
            (
                &["+PONG\r\n", NODE, "+OK\r\n", "$9\r\nshort"],
                |seen| matches!(seen, ProbeResult::Node(replies) if replies.nodes.is_err()),
            ),
        ];
        for (answers, expected) in cases {
            let seen = proxy(&server(answers).await, &ProxyAccess::default(), false).await;
            assert!(expected(&seen), "{answers:?}: {seen:?}");
        }
        let free = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
        assert_matches!(proxy(&free, &ProxyAccess::default(), false).await, ProbeResult::Unreachable(_));
        assert!(listener(&free).await.is_err());
    }
}
