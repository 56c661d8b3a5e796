//! The connection to the proxy that an import writes to. RESTORE commands are pipelined in bounded batches.

use std::{
    io::{self, BufRead as _, BufReader, Read, Write},
    net::{TcpStream, ToSocketAddrs as _},
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use daemon::tls::Connector;
use datatypes::{
    Field,
    rdb::{self, Value, file::Key},
};
use resp::encode::{put_bulk, put_head};
use topology::host_of;

use super::printable;

/// The longest wait for a connection, and for the replies that show a proxy is there.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// A batch is sent when it has this many keys, or [`BATCH_BYTES_MAX`] bytes.
const BATCH_KEYS_MAX: usize = 2000;
const BATCH_BYTES_MAX: usize = 2 << 20;
const LINE_BYTES_MAX: u64 = 64 << 10;
/// The end of the error with which a proxy refuses to RESTORE a key that a namespace rule covers.
const ON_NAMESPACE: &str = "does not work on a namespace";

/// A blocking connection, in plain text or with TLS.
trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

pub(super) struct Destination {
    address: String,
    stream: BufReader<Box<dyn Stream>>,
    /// The socket underneath `stream`, for changing its timeouts.
    socket: TcpStream,
    /// True if existing keys and libraries are overwritten.
    replace: bool,
    db: u64,
    /// The encoded commands of the batch that has not been sent yet.
    batch: Vec<u8>,
    /// The key of each command in the batch.
    batch_keys: Vec<Key>,
    restored: u64,
}

impl Destination {
    pub fn connect(address: &str, tls: Option<Connector>, replace: bool) -> anyhow::Result<Self> {
        let socket = dial(address).with_context(|| {
            format!("cannot connect to {address}; name the plain listener of a proxy with --to")
        })?;
        let stream: Box<dyn Stream> = match tls {
            Some(tls) => {
                let secured = tls.connect_blocking(socket.try_clone()?, host_of(address));
                Box::new(secured.with_context(|| format!("cannot connect to {address} with TLS"))?)
            }
            None => Box::new(socket.try_clone()?),
        };
        let (address, stream) = (address.to_owned(), BufReader::new(stream));
        Ok(Self {
            address,
            stream,
            socket,
            replace,
            db: 0,
            batch: Vec::new(),
            batch_keys: Vec::new(),
            restored: 0,
        })
    }

    /// Authenticates if there is a password, and checks that the peer then executes commands.
    pub fn log_in(&mut self, user: Option<&str>, password: Option<&str>) -> anyhow::Result<()> {
        let advice = format!(
            "cannot log in at {}; check --to, --user, --password and the flags for TLS",
            self.address
        );
        if let Some(password) = password {
            self.call(&[b"AUTH", user.unwrap_or("default").as_bytes(), password.as_bytes()])
                .context(advice.clone())?;
        }
        self.call(&[b"PING"]).context(advice)?;
        Ok(self.socket.set_read_timeout(Some(REPLY_TIMEOUT))?)
    }

    /// Returns the number of keys that the proxy has confirmed so far.
    pub fn restored(&self) -> u64 {
        self.restored
    }

    pub fn key_count(&mut self, db: u8) -> anyhow::Result<u64> {
        self.select(db.into())?;
        self.call(&[b"DBSIZE"])?.parse().context("DBSIZE returned no number")
    }

    pub fn load_library(&mut self, code: &[u8]) -> anyhow::Result<()> {
        let mut words: Vec<&[u8]> = vec![b"FUNCTION", b"LOAD"];
        words.extend(self.replace.then_some(&b"REPLACE"[..]));
        words.push(code);
        self.call(&words).map(drop)
    }

    /// Adds a key to the batch, and sends the batch if it is full.
    pub fn restore(&mut self, key: Key) -> anyhow::Result<()> {
        self.select(key.db)?;
        let expiry = key.expiry_ms.unwrap_or(0).to_string();
        let mut words: Vec<&[u8]> = vec![b"RESTORE", &key.name, expiry.as_bytes(), &key.payload, b"ABSTTL"];
        words.extend(self.replace.then_some(&b"REPLACE"[..]));
        put_command(&mut self.batch, &words);
        self.batch_keys.push(key);
        if self.batch_keys.len() >= BATCH_KEYS_MAX || self.batch.len() >= BATCH_BYTES_MAX {
            self.flush()?;
        }
        Ok(())
    }

    /// Sends the batch and waits for its replies. Fails at the first key that the proxy refuses.
    pub fn flush(&mut self) -> anyhow::Result<()> {
        self.send()?;
        let context = |key: &Key| format!("cannot restore \"{}\"", printable(&key.name));
        let mut namespaces = Vec::new();
        for key in std::mem::take(&mut self.batch_keys) {
            match self.reply() {
                Ok(_) => self.restored += 1,
                Err(error) if error.to_string().ends_with(ON_NAMESPACE) => namespaces.push(key),
                Err(error) => return Err(error.context(context(&key))),
            }
        }
        for key in namespaces {
            self.fill_namespace(&key).with_context(|| context(&key))?;
            self.restored += 1;
        }
        Ok(())
    }

    /// Writes a hash field by field, because a namespace rule covers its name.
    fn fill_namespace(&mut self, key: &Key) -> anyhow::Result<()> {
        let fields = match (rdb::restore(&key.payload)?, key.expiry_ms) {
            (Value::ExpiringHash(fields), None) => fields,
            (Value::Hash(fields), None) => fields
                .into_iter()
                .map(|field| Field { name: field.name, value: field.value, expiry_ms: None })
                .collect(),
            _ => bail!("a namespace rule covers it, but it is not a hash without expiry time"),
        };
        let existed = self.call(&[if self.replace { b"DEL" } else { b"EXISTS" }, &key.name])? != "0";
        ensure!(self.replace || !existed, "a namespace of this name exists");
        for fields in fields.chunks(BATCH_KEYS_MAX) {
            for Field { name, value, expiry_ms } in fields {
                match expiry_ms.map(|when_ms| when_ms.to_string()) {
                    None => put_command(&mut self.batch, &[b"HSET", &key.name, name, value]),
                    Some(when) => put_command(
                        &mut self.batch,
                        &[b"HSETEX", &key.name, b"PXAT", when.as_bytes(), b"FIELDS", b"1", name, value],
                    ),
                }
            }
            self.send()?;
            fields.iter().try_for_each(|_| self.reply().map(drop))?;
        }
        Ok(())
    }

    fn select(&mut self, db: u64) -> anyhow::Result<()> {
        if db != self.db {
            // A key of the batch that is refused must not be reported as a failure of SELECT.
            self.flush()?;
            self.call(&[b"SELECT", db.to_string().as_bytes()]).with_context(|| {
                match db < commands::DATABASES_DEFAULT.into() {
                    true => {
                        format!("cannot select database {db}; name the plain listener of a proxy with --to")
                    }
                    false => format!("cannot select database {db}; raise `databases` with CONFIG SET first"),
                }
            })?;
            self.db = db;
        }
        Ok(())
    }

    fn call(&mut self, words: &[&[u8]]) -> anyhow::Result<String> {
        self.flush()?;
        put_command(&mut self.batch, words);
        self.send()?;
        self.reply()
    }

    fn send(&mut self) -> anyhow::Result<()> {
        let stream = self.stream.get_mut();
        let sent = stream.write_all(&self.batch).and_then(|()| stream.flush());
        sent.with_context(|| format!("cannot send to {}", self.address))?;
        self.batch.clear();
        Ok(())
    }

    /// Reads a status, an integer or a bulk string of one line. An error reply becomes an error.
    fn reply(&mut self) -> anyhow::Result<String> {
        let line = self.line()?;
        match line.split_at_checked(1) {
            Some(("+" | ":", text)) => Ok(text.to_owned()),
            Some(("$", _)) => self.line(),
            Some(("-", error)) => bail!("{error}"),
            _ => bail!("{} does not speak Redis's protocol", self.address),
        }
    }

    fn line(&mut self) -> anyhow::Result<String> {
        let mut line = Vec::new();
        match self.stream.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
            Ok(0) => bail!("{} closed the connection", self.address),
            Ok(_) => Ok(String::from_utf8_lossy(&line).trim_end().replace(char::is_control, " ")),
            Err(error) => Err(error).with_context(|| format!("no reply from {}", self.address)),
        }
    }
}

/// Connects to the first address of a host that accepts.
fn dial(address: &str) -> io::Result<TcpStream> {
    let mut connected = Err(io::Error::other("the name has no address"));
    for address in address.to_socket_addrs()? {
        connected = connected.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT));
    }
    let stream = connected?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
    stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
    Ok(stream)
}

fn put_command(out: &mut Vec<u8>, words: &[&[u8]]) {
    put_head(out, b'*', words.len());
    words.iter().for_each(|word| put_bulk(out, word));
}
