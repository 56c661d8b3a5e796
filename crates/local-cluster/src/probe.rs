//! Checks that a proxy is up by sending it PING.

use std::{io, time::Duration};

use client::{Connection, Limits, Reply};
use daemon::env::Env;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(2);
const LIMITS: Limits = Limits::lines(4 << 10);

/// Sends PING and returns the reply line: `+PONG`, or an error such as NOAUTH.
pub(crate) async fn ping(address: &str) -> io::Result<String> {
    timeout(TIMEOUT, exchange(address)).await?
}

async fn exchange(address: &str) -> io::Result<String> {
    let mut connection = Connection::open(&*Env::real().net, address, LIMITS).await?;
    let text = String::from_utf8_lossy;
    match &connection.call(&["PING"]).await? {
        Reply::Status(status) => Ok(format!("+{}", text(status))),
        Reply::Error(error) => Ok(format!("-{}", text(error))),
        Reply::Foreign(line) => Err(io::Error::other(format!("{address} answered {:?} to PING", text(line)))),
        other => Err(io::Error::other(format!("{address} answered {other:?} to PING"))),
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    async fn reply_to_ping(answer: &str) -> io::Result<String> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let server = async {
            let (mut stream, _) = listener.accept().await?;
            let mut request = [0; 14];
            stream.read_exact(&mut request).await?;
            stream.write_all(answer.as_bytes()).await
        };
        let (reply_to_ping, served) = tokio::join!(exchange(&address), server);
        served.and(reply_to_ping)
    }

    #[tokio::test]
    async fn an_error_reply_counts_as_up() {
        for answer in ["+PONG", "-NOAUTH Authentication required.", "-DENIED protected mode"] {
            assert_eq!(reply_to_ping(&format!("{answer}\r\n")).await.unwrap(), answer);
        }
        assert!(reply_to_ping("HTTP/1.1 400 Bad Request\r\n").await.is_err());
        assert!(reply_to_ping("").await.is_err());
    }
}
