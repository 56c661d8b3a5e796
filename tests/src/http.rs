//! A minimal HTTP client: one request for each connection.

use std::io;

use test_kit::TIMEOUT;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    time::timeout,
};

#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    /// The header lines, in lower case.
    pub headers: Vec<String>,
    pub body: String,
}

/// Sends a request such as `GET /path`. The header `Host` is the address, unless `headers` has one.
pub async fn request(address: &str, request: &str, headers: &[&str], body: &str) -> io::Result<Answer> {
    let mut head = format!("{request} HTTP/1.1\r\nConnection: close\r\nContent-Length: {}\r\n", body.len());
    if !headers.iter().any(|header| header.starts_with("Host:")) {
        head += &format!("Host: {address}\r\n");
    }
    head.extend(headers.iter().map(|header| format!("{header}\r\n")));
    timeout(TIMEOUT, exchange(address, format!("{head}\r\n{body}"))).await?
}

async fn exchange(address: &str, request: String) -> io::Result<Answer> {
    let mut stream = BufReader::new(TcpStream::connect(address).await?);
    stream.write_all(request.as_bytes()).await?;
    let (mut lines, mut headers) = (stream.lines(), Vec::new());
    let status = lines.next_line().await?.and_then(|line| line.split(' ').nth(1)?.parse().ok());
    while let Some(line) = lines.next_line().await?.filter(|line| !line.is_empty()) {
        headers.push(line.to_lowercase());
    }
    let length = headers.iter().find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok());
    let mut body = String::new();
    lines.into_inner().take(length.unwrap_or(u64::MAX)).read_to_string(&mut body).await?;
    Ok(Answer { status: status.ok_or(io::ErrorKind::UnexpectedEof)?, headers, body })
}
