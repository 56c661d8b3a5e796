//! A RESP connection to a server that may be anything, because a user has given its address.
//!
//! Every read is bounded, and bytes of another protocol are a reply like any other. The types of RESP3 are deliberately
//! not decoded, because no caller asks for them.

use std::{io, time::Duration};

use daemon::{
    env::{BoxIo, Net},
    tls::{Connector, HandshakeError},
};
use resp::{
    encode::{put_bulk, put_head},
    number::parse_i64,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    time::timeout,
};
use topology::host_of;

/// The error with which a proxy answers plain text on a port that accepts only TLS.
pub const TLS_REQUIRED: &str =
    "ERR This port requires TLS: connect with TLS, for example with redis-cli --tls or a rediss:// URL";

/// The most bytes that one write sends, so that the timeout limits a stall and not the size of a request.
const WRITE_BYTES_MAX: usize = 64 << 10;

/// The bounds on what a connection reads, and on how long it waits.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub line_bytes: u64,
    pub bulk_bytes: u64,
    /// The longest wait for each step: the connection, the handshake, one write or one reply.
    pub timeout: Duration,
}

impl Limits {
    /// Returns the limits for replies of one line, without a timeout.
    pub const fn lines(line_bytes: u64) -> Self {
        Self { line_bytes, bulk_bytes: 0, timeout: Duration::MAX }
    }
}

/// One reply of a server, without its framing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    Status(Vec<u8>),
    Error(Vec<u8>),
    Int(i64),
    Bulk(Vec<u8>),
    /// The first line of anything else, or of a reply that exceeds the limits. Later replies are meaningless.
    Foreign(Vec<u8>),
}

/// A string or a number in a reply that may be an array.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Element {
    /// The number of arrays around it.
    pub depth: usize,
    /// The first [`Limits::bulk_bytes`] of its text.
    pub bytes: Vec<u8>,
}

/// The most arrays, strings and numbers in one reply.
const ELEMENTS_MAX: usize = 1 << 20;
/// The most elements of a reply that is read whole.
const VALUES_MAX: usize = 16 << 20;
/// The most arrays within each other.
const DEPTH_MAX: usize = 16;

/// A connection on which commands can be pipelined. After an error or a cancelled call it must be dropped.
pub struct Connection {
    io: BufReader<BoxIo>,
    /// The encoded commands that have not been sent yet.
    queued: Vec<u8>,
    limits: Limits,
}

impl Connection {
    pub fn new(io: BoxIo, limits: Limits) -> Self {
        Self { io: BufReader::new(io), queued: Vec::new(), limits }
    }

    /// Connects to `address`, given as host:port.
    pub async fn open(net: &dyn Net, address: &str, limits: Limits) -> io::Result<Self> {
        Ok(Self::new(within(limits.timeout, net.dial(address)).await??, limits))
    }

    /// Switches a new connection to TLS. The server's certificate must name the host in `address`.
    pub async fn secure(self, tls: &Connector, address: &str) -> Result<Self, HandshakeError> {
        let handshake = tls.connect(self.io.into_inner(), host_of(address));
        Ok(Self::new(within(self.limits.timeout, handshake).await??.io, self.limits))
    }

    pub fn set_timeout(&mut self, timeout: Duration) {
        self.limits.timeout = timeout;
    }

    /// Sends one command and returns its reply. The replies to all earlier commands must have been read.
    pub async fn call(&mut self, words: &[impl AsRef<[u8]>]) -> io::Result<Reply> {
        self.queue(words);
        self.send().await?;
        self.reply().await
    }

    /// Sends one command, and returns the [elements](Self::elements) of its reply.
    pub async fn list(&mut self, words: &[&[u8]]) -> io::Result<Vec<Element>> {
        self.queue(words);
        self.send().await?;
        self.elements().await
    }

    /// Reads the next reply, and returns its elements in order, without nulls. An error reply becomes an error with its text.
    pub async fn elements(&mut self) -> io::Result<Vec<Element>> {
        // Each open array has the number of its elements that are still to come.
        let mut elements = Vec::new();
        let mut open = vec![1];
        for _ in 0..ELEMENTS_MAX {
            while open.pop_if(|left| *left <= 0).is_some() {}
            let Some(depth) = open.len().checked_sub(1) else { return Ok(elements) };
            open[depth] -= 1;
            let bytes = match self.reply().await? {
                Reply::Status(bytes) | Reply::Bulk(bytes) => bytes,
                Reply::Int(number) => number.to_string().into_bytes(),
                Reply::Error(text) => return Err(io::Error::other(String::from_utf8_lossy(&text))),
                Reply::Foreign(line) => match (line[0], parse_i64(line[1..].trim_ascii_end())) {
                    (b'*', Some(count)) | (b'$', Some(count @ -1)) => {
                        open.push(count);
                        continue;
                    }
                    (b'$', Some(length @ 0..)) => {
                        within(self.limits.timeout, self.read_start(length.cast_unsigned())).await??
                    }
                    _ => break,
                },
            };
            elements.push(Element { depth, bytes });
        }
        Err(io::Error::new(io::ErrorKind::InvalidData, "the reply is too long, or not that of a Redis"))
    }

    /// Reads the next reply whole, with its arrays and nulls. An error reply is a reply like any other.
    pub async fn value(&mut self) -> io::Result<resp::Reply> {
        // Each open array has its elements so far, and its length.
        let mut open = Vec::<(Vec<resp::Reply>, usize)>::new();
        for _ in 0..VALUES_MAX {
            let mut value = match self.reply().await? {
                Reply::Status(text) => resp::Reply::Status(text.into()),
                Reply::Error(text) => resp::Reply::Error(text.into()),
                Reply::Int(number) => resp::Reply::Int(number),
                Reply::Bulk(bytes) => resp::Reply::Bulk(bytes.into()),
                Reply::Foreign(line) => match (line[0], parse_i64(line[1..].trim_ascii_end())) {
                    // A master sends empty lines while its replica waits.
                    (b'\n', _) => continue,
                    (b'$' | b'*', Some(-1)) => resp::Reply::Null,
                    (b'*', Some(0)) => resp::Reply::Array(Vec::new()),
                    (b'*', Some(length @ 1..)) if open.len() < DEPTH_MAX => {
                        open.push((Vec::new(), length as usize));
                        continue;
                    }
                    _ => break,
                },
            };
            while let Some((mut elements, _)) =
                open.pop_if(|(elements, length)| elements.len() + 1 == *length)
            {
                elements.push(value);
                value = resp::Reply::Array(elements);
            }
            let Some((elements, _)) = open.last_mut() else { return Ok(value) };
            elements.push(value);
        }
        Err(io::Error::new(io::ErrorKind::InvalidData, "the reply is too long, or not that of a Redis"))
    }

    /// Returns the stream, with the bytes that were received and not read.
    pub fn into_stream(self) -> BufReader<BoxIo> {
        self.io
    }

    /// Reads a bulk string that exceeds the limit, and returns as much as that allows.
    async fn read_start(&mut self, length: u64) -> io::Result<Vec<u8>> {
        let start = self.read_bulk(self.limits.bulk_bytes).await?;
        tokio::io::copy(
            &mut (&mut self.io).take(length.saturating_sub(self.limits.bulk_bytes)),
            &mut tokio::io::sink(),
        )
        .await?;
        Ok(start)
    }

    /// Adds a command to those that [`Self::send`] will send.
    pub fn queue(&mut self, words: &[impl AsRef<[u8]>]) {
        put_head(&mut self.queued, b'*', words.len());
        words.iter().for_each(|word| put_bulk(&mut self.queued, word.as_ref()));
    }

    pub fn queued_bytes(&self) -> usize {
        self.queued.len()
    }

    /// Sends the queued commands.
    pub async fn send(&mut self) -> io::Result<()> {
        for piece in std::mem::take(&mut self.queued).chunks(WRITE_BYTES_MAX) {
            let write = within(self.limits.timeout, async {
                self.io.write_all(piece).await?;
                self.io.flush().await
            });
            write.await??;
        }
        Ok(())
    }

    /// Reads the next reply. The error is of the kind `UnexpectedEof` if the server has closed the connection.
    pub async fn reply(&mut self) -> io::Result<Reply> {
        within(self.limits.timeout, self.read_reply()).await?
    }

    async fn read_reply(&mut self) -> io::Result<Reply> {
        let mut line = Vec::new();
        if (&mut self.io).take(self.limits.line_bytes).read_until(b'\n', &mut line).await? == 0 {
            return Err(closed());
        }
        let Some([kind, text @ ..]) = line.strip_suffix(b"\r\n") else { return Ok(Reply::Foreign(line)) };
        Ok(match (kind, parse_i64(text)) {
            (b'+', _) => Reply::Status(text.to_vec()),
            (b'-', _) => Reply::Error(text.to_vec()),
            (b':', Some(number)) => Reply::Int(number),
            (b'$', Some(length @ 0..)) if length.cast_unsigned() <= self.limits.bulk_bytes => {
                Reply::Bulk(self.read_bulk(length.cast_unsigned()).await?)
            }
            _ => Reply::Foreign(line),
        })
    }

    /// Reads a bulk string's content. Memory grows as bytes arrive, so a false length allocates nothing.
    async fn read_bulk(&mut self, length: u64) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        let read = (&mut self.io).take(length + 2).read_to_end(&mut content).await?;
        if (read as u64) < length + 2 {
            return Err(closed());
        }
        content.truncate(read - 2);
        Ok(content)
    }
}

async fn within<T>(limit: Duration, step: impl Future<Output = T>) -> io::Result<T> {
    Ok(timeout(limit, step).await?)
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "it closed the connection")
}

#[cfg(test)]
mod tests {
    use tokio::io::{duplex, join, sink};

    use super::*;

    const LIMITS: Limits = Limits { line_bytes: 8, bulk_bytes: 4, timeout: Duration::from_millis(20) };

    /// Returns a connection to a server that sends `bytes` and then closes it.
    fn answering(bytes: &[u8]) -> Connection {
        Connection::new(Box::new(join(io::Cursor::new(bytes.to_vec()), sink())), LIMITS)
    }

    #[tokio::test(start_paused = true)]
    async fn replies_are_read_in_order_until_the_end() {
        let mut connection = answering(b"+OK\r\n-E \xff\r\n:-7\r\n$4\r\na\r\nb\r\n$4\r\nab");
        for expected in [
            Reply::Status(b"OK".into()),
            Reply::Error(b"E \xff".into()),
            Reply::Int(-7),
            Reply::Bulk(b"a\r\nb".into()),
        ] {
            assert_eq!(connection.reply().await.unwrap(), expected);
        }
        for _ in 0..2 {
            assert_eq!(connection.reply().await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn other_bytes_and_long_replies_are_foreign() {
        for line in ["HTTP/1\r\n", "\r\n", "*1\r\n", ":x\r\n", "$-1\r\n", "$5\r\n", "+cut"] {
            assert_eq!(answering(line.as_bytes()).reply().await.unwrap(), Reply::Foreign(line.into()));
        }
        let long = answering(b"+much too long\r\n").reply().await.unwrap();
        assert_eq!(long, Reply::Foreign(b"+much to".into()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_does_not_answer_or_read_times_out() {
        let (near, mut far) = duplex(32);
        let mut connection = Connection::new(Box::new(near), LIMITS);
        assert_eq!(connection.call(&["PING"]).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        let mut request = [0; 14];
        far.read_exact(&mut request).await.unwrap();
        assert_eq!(&request, b"*1\r\n$4\r\nPING\r\n");
        connection.queue(&[[0; 64]]);
        assert_eq!(connection.send().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
