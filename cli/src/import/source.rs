//! Reads the records of one server's files: keys and libraries in RDB format, then the commands after them.
//!
//! The files stay open and are read only up to their length at the start, so every pass sees the same records,
//! even if the server still appends to the files or replaces them.

use std::{
    fs::File,
    io::{Read as _, Seek as _, Take},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use datatypes::rdb::{
    RdbError,
    file::{FileError, HEADER_BYTES, Item, Key, Reader},
};
use resp::{Decoded, Decoder, request::BULK_BYTES_MAX};

use super::{files, printable};
use crate::progress::Transfer;

/// The least number of bytes that one read from a file asks for.
const READ_BYTES_MIN: usize = 1 << 20;

/// One unit of data from the files.
pub(super) enum Record {
    Key(Key),
    /// The source code of a function library.
    Library(Bytes),
    /// A key whose type Miraft cannot store.
    Unsupported {
        kind: String,
        key: Bytes,
    },
    /// A command of an append-only file, with its arguments, and the database that it ran in.
    Command {
        db: u64,
        words: Vec<Bytes>,
    },
    /// A command or transaction that the last file ends in the middle of. It was never acknowledged.
    IncompleteCommand,
}

/// The open files of one server.
pub(super) struct Source {
    path: PathBuf,
    /// The path, handle and length in bytes of each file, in the order in which they apply.
    files: Vec<(PathBuf, File, u64)>,
}

impl Source {
    pub fn open(path: &Path) -> anyhow::Result<Self> {
        let mut files = Vec::new();
        for path in files::of(path)? {
            let metadata = path.metadata().with_context(|| format!("cannot read {}", path.display()))?;
            ensure!(metadata.is_file(), "{} is no regular file: save the data to one first", path.display());
            let file = File::open(&path).with_context(|| format!("cannot read {}", path.display()))?;
            let len = file.metadata()?.len();
            files.push((path, file, len));
        }
        ensure!(files.iter().any(|(.., len)| *len > 0), "{} is empty: save or copy it again", path.display());
        Ok(Self { path: path.to_owned(), files })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Calls `visit` for each record in order, while a progress bar shows `activity`.
    pub fn read(
        &self,
        activity: &'static str,
        mut visit: impl FnMut(Record) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let bar = Transfer::new(activity, self.files.iter().map(|(.., len)| len).sum());
        for (number, (path, file, len)) in (1..).zip(&self.files) {
            let mut file = file;
            file.rewind()?;
            let mut buffer =
                Buffer { file: file.take(*len), bytes: Vec::new(), start: 0, offset: 0, bar: &bar };
            read_file(&mut buffer, number == self.files.len(), &mut visit)
                .with_context(|| path.display().to_string())?;
        }
        Ok(())
    }
}

/// The part of a file that has been read and not yet consumed.
struct Buffer<'a> {
    file: Take<&'a File>,
    bytes: Vec<u8>,
    /// The index in `bytes` of the first unconsumed byte.
    start: usize,
    /// The position of that byte in the file.
    offset: u64,
    bar: &'a Transfer,
}

impl Buffer<'_> {
    fn unconsumed(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    fn consume(&mut self, bytes: usize) {
        self.start += bytes;
        self.offset += bytes as u64;
    }

    /// Reads more of the file; returns false at its end. The buffer doubles, so that a large value is decoded
    /// only a few times before it is complete.
    fn fill(&mut self) -> anyhow::Result<bool> {
        self.bytes.drain(..std::mem::take(&mut self.start));
        ensure!(
            self.bytes.len() < BULK_BYTES_MAX,
            "the value at byte {} is larger than 512 MiB, or damaged; split or delete it, and save again",
            self.offset
        );
        let wanted = self.bytes.len().max(READ_BYTES_MIN).min(BULK_BYTES_MAX - self.bytes.len());
        let read = self.file.by_ref().take(wanted as u64).read_to_end(&mut self.bytes)?;
        self.bar.add(read as u64);
        Ok(read > 0)
    }
}

type Visit<'a> = dyn FnMut(Record) -> anyhow::Result<()> + 'a;

fn read_file(buffer: &mut Buffer<'_>, is_last: bool, visit: &mut Visit<'_>) -> anyhow::Result<()> {
    buffer.fill()?;
    if !matches!(buffer.unconsumed().first(), None | Some(b'*' | b'#')) {
        read_rdb(buffer, visit)?;
    }
    if read_commands(buffer, visit)? {
        return Ok(());
    }
    ensure!(is_last, "it ends in the middle of a command; copy it again");
    visit(Record::IncompleteCommand)
}

fn read_rdb(buffer: &mut Buffer<'_>, visit: &mut Visit<'_>) -> anyhow::Result<()> {
    let header = buffer.unconsumed().first_chunk().ok_or(FileError::Header);
    let mut reader = header.and_then(Reader::new).map_err(|error| explain(&error, 0))?;
    buffer.consume(HEADER_BYTES);
    loop {
        let next = reader.next_item(buffer.unconsumed()).map_err(|error| explain(&error, buffer.offset))?;
        let Some((item, consumed)) = next else {
            ensure!(
                buffer.fill()?,
                "it is cut off or damaged after byte {}; save or copy it again",
                buffer.offset
            );
            continue;
        };
        buffer.consume(consumed);
        match item {
            Item::Key(key) => visit(Record::Key(key))?,
            Item::Library(code) => visit(Record::Library(code))?,
            Item::Unsupported { kind, key } => visit(Record::Unsupported { kind, key })?,
            Item::Metadata => {}
            Item::End => return Ok(()),
        }
    }
}

/// Adds the next step to an error of the RDB item at `offset`.
fn explain(error: &FileError, offset: u64) -> anyhow::Error {
    match error {
        FileError::Header => {
            anyhow!("it is neither an RDB file nor an append-only file; if it is compressed, unpack it")
        }
        FileError::Version(_) => anyhow!("{error}; use a newer Miraft"),
        FileError::Checksum => anyhow!("{error}; save or copy it again"),
        FileError::SlotImport => anyhow!("{error}; let the migration end, and save again"),
        FileError::Value(RdbError::Unsupported(kind)) => {
            anyhow!(
                "it has data of type {kind}, which can be neither stored nor skipped; delete that, and save again"
            )
        }
        FileError::Value(RdbError::TooLarge) => {
            anyhow!(
                "the value at byte {offset} needs more than 1 GiB of memory; split or delete it, and save again"
            )
        }
        FileError::Value(_) => anyhow!("it is damaged after byte {offset}; save or copy it again"),
    }
}

/// Reads commands up to the end of the file. Returns false if the file ends in the middle of a command or a
/// transaction, which is then dropped, as Redis drops it.
fn read_commands(buffer: &mut Buffer<'_>, visit: &mut Visit<'_>) -> anyhow::Result<bool> {
    let (mut decoder, mut db, mut transaction) = (Decoder::default(), 0, None::<Vec<Record>>);
    while let Some(words) = next_command(buffer, &mut decoder)? {
        match &words[..] {
            [] => {}
            [annotation, ..] if annotation.starts_with(b"#") => {}
            [name, number] if name.eq_ignore_ascii_case(b"select") => {
                let parsed = str::from_utf8(number).ok().and_then(|number| number.parse().ok());
                db = parsed.with_context(|| {
                    format!("it selects the database {}; copy it again", printable(number))
                })?;
            }
            [name] if name.eq_ignore_ascii_case(b"multi") => transaction = Some(Vec::new()),
            [name] if name.eq_ignore_ascii_case(b"exec") => {
                transaction.take().into_iter().flatten().try_for_each(&mut *visit)?
            }
            _ => match &mut transaction {
                Some(queued) => queued.push(Record::Command { db, words }),
                None => visit(Record::Command { db, words })?,
            },
        }
    }
    Ok(buffer.unconsumed().is_empty() && transaction.is_none())
}

/// Returns the next complete command, or `None` at the end of the file.
fn next_command(buffer: &mut Buffer<'_>, decoder: &mut Decoder) -> anyhow::Result<Option<Vec<Bytes>>> {
    loop {
        let is_resp = matches!(buffer.unconsumed().first(), None | Some(b'*' | b'#'));
        match decoder.decode(buffer.unconsumed()) {
            Ok(Decoded::Request { consumed }) if is_resp => {
                let words = decoder.args(buffer.unconsumed()).map(Bytes::copy_from_slice).collect();
                buffer.consume(consumed);
                return Ok(Some(words));
            }
            Ok(Decoded::Incomplete { .. }) if is_resp => {
                if !buffer.fill()? {
                    return Ok(None);
                }
            }
            _ => bail!("it is damaged after byte {}; copy it again, or try redis-check-aof", buffer.offset),
        }
    }
}
