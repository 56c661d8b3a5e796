//! Probes a proxy as a Redis client would, and checks that a storage node accepts connections. Any kind of
//! response is classified, because a wrong address may lead to any server.

use std::{io, time::Duration};

use daemon::{
    env::BoxIo,
    tls::{Connector, HandshakeError},
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    time::timeout,
};
use topology::host_of;

use super::nodes_text::{NodeLine, parse};

const TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for CLUSTER NODES, which a proxy without a lease of meta delays.
const TOPOLOGY_TIMEOUT: Duration = Duration::from_secs(2);
const LINE_BYTES_MAX: u64 = 4 << 10;
const ANSWER_BYTES_MAX: usize = 16 << 20;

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

/// Probes a proxy's address with PING and CLUSTER commands; with `tls` if the proxy demands TLS.
pub(super) async fn proxy(address: &str, password: Option<&str>, tls: Option<Connector>) -> ProbeResult {
    match timeout(TIMEOUT, ask_proxy(address, password, tls)).await {
        Ok(Ok(reached)) => reached,
        Ok(Err(error)) => ProbeResult::Unreachable(error.to_string()),
        Err(_) => ProbeResult::Unreachable(format!("no answer within {} s", TIMEOUT.as_secs())),
    }
}

/// Checks that a TCP connection to `address` can be opened.
pub(super) async fn listener(address: &str) -> Result<(), String> {
    match timeout(TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("no connection within {} s", TIMEOUT.as_secs())),
    }
}

async fn ask_proxy(address: &str, password: Option<&str>, tls: Option<Connector>) -> io::Result<ProbeResult> {
    let result = ask_over(Box::new(TcpStream::connect(address).await?), password).await?;
    let (ProbeResult::TlsRequired(_), Some(tls)) = (&result, tls) else { return Ok(result) };
    // A failure need not be a fault, because clients may have another authority than the doctor.
    let failed = |error: String| ProbeResult::TlsRequired(format!("the doctor cannot connect: {error}"));
    Ok(match tls.connect(Box::new(TcpStream::connect(address).await?), host_of(address)).await {
        Ok(secured) => ask_over(secured.io, password).await.unwrap_or_else(|error| failed(error.to_string())),
        Err(
            error @ (HandshakeError::WrongHost | HandshakeError::Expired(_) | HandshakeError::NotYetValid(_)),
        ) => ProbeResult::BadCertificate(error.to_string()),
        Err(error) => failed(error.to_string()),
    })
}

async fn ask_over(io: BoxIo, password: Option<&str>) -> io::Result<ProbeResult> {
    let mut stream = BufReader::new(io);
    let mut pong = ask(&mut stream, &["PING"]).await?;
    // PING comes first, so that the password is never sent in plain text to a port that requires TLS.
    if matches!(&pong, Reply::Error(text) if text == client::TLS_REQUIRED) {
        return Ok(ProbeResult::TlsRequired("the doctor has no certificate".to_owned()));
    }
    if let Some(password) =
        password.filter(|_| matches!(&pong, Reply::Error(text) if text.starts_with("NOAUTH")))
    {
        // Ignore AUTH's reply: PING shows whether it has worked.
        let _refused = ask(&mut stream, &["AUTH", password]).await?;
        pong = ask(&mut stream, &["PING"]).await?;
    }
    match pong {
        Reply::Text(text) if text == "PONG" => {}
        Reply::Error(text) if ["CLUSTERDOWN", "LOADING"].iter().any(|code| text.starts_with(code)) => {
            return Ok(ProbeResult::Refuses(text));
        }
        Reply::Error(text) => return Ok(ProbeResult::AuthRequired(text)),
        Reply::Foreign(line) if line.starts_with("HTTP/") => return Ok(ProbeResult::Http),
        Reply::Text(line) | Reply::Foreign(line) => return Ok(ProbeResult::NotRedis(line)),
    }
    let my_id = match ask(&mut stream, &["CLUSTER", "MYID"]).await? {
        Reply::Text(id) => id,
        Reply::Error(_) => return Ok(ProbeResult::Plain),
        Reply::Foreign(line) => return Ok(ProbeResult::NotRedis(line)),
    };
    let nodes = ask_cluster(&mut stream, "NODES").await.and_then(|text| parse(&text));
    // After a timeout, the late reply would be taken for that of the next command.
    let info = if nodes.is_ok() { ask_cluster(&mut stream, "INFO").await.ok() } else { None };
    let serves = info.map(|info| info.contains("cluster_state:ok"));
    Ok(ProbeResult::Node(NodeReplies { my_id, nodes, serves }))
}

/// Returns the text of a CLUSTER command's reply, or the reason why there is none.
async fn ask_cluster(stream: &mut BufReader<BoxIo>, subcommand: &str) -> Result<String, String> {
    match timeout(TOPOLOGY_TIMEOUT, ask(stream, &["CLUSTER", subcommand])).await {
        Ok(Ok(Reply::Text(text))) => Ok(text),
        Ok(Ok(Reply::Error(line) | Reply::Foreign(line))) => Err(line),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("no answer within {} s", TOPOLOGY_TIMEOUT.as_secs())),
    }
}

enum Reply {
    Text(String),
    Error(String),
    /// A line that is not a RESP status, error or bulk string.
    Foreign(String),
}

async fn ask(stream: &mut BufReader<BoxIo>, words: &[&str]) -> io::Result<Reply> {
    let mut request = format!("*{}\r\n", words.len());
    for word in words {
        request += &format!("${}\r\n{word}\r\n", word.len());
    }
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let line = line(stream).await?;
    Ok(match line.split_at_checked(1) {
        Some(("+", text)) => Reply::Text(text.to_owned()),
        Some(("-", text)) => Reply::Error(text.to_owned()),
        Some(("$", length)) => match length.parse::<usize>().ok().filter(|&n| n <= ANSWER_BYTES_MAX) {
            Some(length) => Reply::Text(bulk(stream, length).await?),
            None => Reply::Foreign(line),
        },
        _ => Reply::Foreign(line),
    })
}

/// Reads one line and strips its line ending. The length is limited, because a foreign server may never send
/// a newline.
async fn line(stream: &mut BufReader<BoxIo>) -> io::Result<String> {
    let mut line = Vec::new();
    stream.take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await?;
    if line.is_empty() {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "it closed the connection"));
    }
    let printable = String::from_utf8_lossy(&line).trim_end().replace(|c: char| c.is_control(), "·");
    Ok(printable)
}

/// Reads a bulk string's content. Memory grows as bytes arrive, so a false length allocates nothing.
async fn bulk(stream: &mut BufReader<BoxIo>, length: usize) -> io::Result<String> {
    let mut content = Vec::new();
    stream.take(length as u64 + 2).read_to_end(&mut content).await?;
    if content.len() < length + 2 {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "it closed the connection"));
    }
    content.truncate(length);
    Ok(String::from_utf8_lossy(&content).into_owned())
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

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
                &["+PONG\r\n", NODE, NODES],
                |seen| matches!(seen, ProbeResult::Node(replies) if replies.my_id == "abcd" && replies.nodes.is_ok()),
            ),
            (
                &["+PONG\r\n", NODE, "$9\r\nshort"],
                |seen| matches!(seen, ProbeResult::Node(replies) if replies.nodes.is_err()),
            ),
        ];
        for (answers, expected) in cases {
            let seen = proxy(&server(answers).await, None, None).await;
            assert!(expected(&seen), "{answers:?}: {seen:?}");
        }
        let free = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
        assert!(matches!(proxy(&free, None, None).await, ProbeResult::Unreachable(_)));
        assert!(listener(&free).await.is_err());
    }
}
