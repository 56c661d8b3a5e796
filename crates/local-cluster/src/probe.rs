//! Checks that a proxy is up by sending it PING.

use std::{io, time::Duration};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    time::timeout,
};

const TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_BYTES_MAX: u64 = 4 << 10;

/// Sends PING and returns the reply line: `+PONG`, or an error such as NOAUTH.
pub(crate) async fn ping(address: &str) -> io::Result<String> {
    timeout(TIMEOUT, exchange(address)).await?
}

async fn exchange(address: &str) -> io::Result<String> {
    let mut stream = BufReader::new(TcpStream::connect(address).await?);
    stream.write_all(b"PING\r\n").await?;
    let mut line = String::new();
    stream.take(ANSWER_BYTES_MAX).read_line(&mut line).await?;
    match line.starts_with(['+', '-']) {
        true => Ok(line.trim_end().to_owned()),
        false => Err(io::Error::other(format!("{address} answered {line:?} to PING"))),
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    async fn reply_to_ping(answer: &str) -> io::Result<String> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let server = async {
            let (mut stream, _) = listener.accept().await?;
            let mut request = [0; 6];
            stream.read_exact(&mut request).await?;
            stream.write_all(answer.as_bytes()).await
        };
        let (reply_to_ping, served) = tokio::join!(ping(&address), server);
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
