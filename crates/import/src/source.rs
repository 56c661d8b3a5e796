//! Reads the records of one server's files: keys and libraries in RDB format, then the commands after them.
//!
//! Every pass over a source sees the same records ([`input`]). No byte is left out without a remark, except the
//! mark that ends a transfer from a server.

use std::{cell::Cell, io::Read, path::Path};

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use datatypes::rdb::{
    RdbError,
    file::{FileError, HEADER_BYTES, Item, Purpose, Reader},
};
use resp::{Decoded, Decoder, request::BULK_BYTES_MAX};

use crate::{
    Record, Records, Visit,
    file_set::FileSet,
    foreign,
    input::{self, Input},
    printable,
};

/// The least number of bytes that one read from a file asks for.
const READ_BYTES_MIN: usize = 1 << 20;
/// The length of the random hexadecimal text with which a server ends a transfer. `redis-cli --rdb` cuts it off
/// a file, but cannot take it back from a pipe.
const END_MARK_BYTES: usize = 40;

pub(crate) const INCOMPLETE: &str =
    "the last command or transaction is incomplete and is left out, as Redis would";
const ONLY_BASE: &str = "this is only the base of an appendonlydir: the later writes are in that directory, so import it if you have it";

/// The receiver of the bytes that one pass has read, and of all bytes known so far. It is dropped when the pass ends.
pub type ShowPass = Box<dyn Fn(u64, u64)>;

/// The open files of one server.
pub struct Source {
    name: String,
    /// The files, in the order in which they apply.
    inputs: Vec<Input>,
    has_manifest: bool,
    begin_pass: Box<dyn Fn(&'static str, u64) -> ShowPass>,
}

impl Source {
    /// Opens the files of `set`. The data of a pipe will be kept in the directory `scratch`. Each pass calls
    /// `begin_pass` with its activity and the bytes known so far.
    pub fn open(
        set: &FileSet,
        scratch: &Path,
        begin_pass: impl Fn(&'static str, u64) -> ShowPass + 'static,
    ) -> anyhow::Result<Self> {
        let inputs =
            set.files.iter().map(|path| Input::open(path, scratch)).collect::<anyhow::Result<_>>()?;
        Ok(Self {
            name: input::name(&set.path),
            inputs,
            has_manifest: set.files[0] != set.path,
            begin_pass: Box::new(begin_pass),
        })
    }
}

impl Records for Source {
    fn name(&self) -> &str {
        &self.name
    }

    fn read(&self, activity: &'static str, visit: &mut Visit<'_>) -> anyhow::Result<()> {
        let total = || self.inputs.iter().map(Input::known_bytes).sum();
        let show = (self.begin_pass)(activity, total());
        let done = Cell::new(0);
        let progress = |bytes| {
            done.set(done.get() + bytes);
            show(done.get(), total());
        };
        let mut is_empty = true;
        for (number, input) in (1..).zip(&self.inputs) {
            let place = match self.has_manifest {
                false => Place::Alone,
                true if number < self.inputs.len() => Place::Earlier,
                true => Place::Last,
            };
            let mut read = || {
                let mut buffer = Buffer::new(input.content(&progress)?)?;
                is_empty &= buffer.unconsumed().is_empty();
                read_file(&mut buffer, place, visit)
            };
            read().with_context(|| input.name().to_owned())?;
        }
        ensure!(!is_empty, "{} is empty: save or copy it again", self.name);
        Ok(())
    }
}

/// Returns the time of the snapshot in an RDB file, in Unix seconds, if the file states it.
pub(crate) fn saved_s(input: &Input) -> Option<u64> {
    let buffer = Buffer::new(input.content(&|_| {}).ok()?).ok()?;
    let (header, mut rest) = buffer.unconsumed().split_first_chunk()?;
    let mut reader = Reader::new(header).ok()?;
    while let Ok(Some((Item::Metadata, consumed))) = reader.next_item(rest) {
        rest = &rest[consumed..];
    }
    reader.info().saved_s
}

/// The part of a file that has been read and not yet consumed.
struct Buffer<'a> {
    content: Box<dyn Read + 'a>,
    bytes: Vec<u8>,
    /// The index in `bytes` of the first unconsumed byte.
    start: usize,
    /// The position of that byte in the file's content.
    offset: u64,
}

impl<'a> Buffer<'a> {
    /// Reads the first bytes of `content`.
    fn new(content: Box<dyn Read + 'a>) -> anyhow::Result<Self> {
        let mut buffer = Self { content, bytes: Vec::new(), start: 0, offset: 0 };
        buffer.fill()?;
        Ok(buffer)
    }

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
        let read = self.content.by_ref().take(wanted as u64).read_to_end(&mut self.bytes)?;
        Ok(read > 0)
    }
}

/// The place of a file among those of its server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// No manifest lists the file.
    Alone,
    Earlier,
    Last,
}

fn read_file(buffer: &mut Buffer<'_>, place: Place, visit: &mut Visit<'_>) -> anyhow::Result<()> {
    if !matches!(buffer.unconsumed().first(), None | Some(b'*' | b'#')) {
        let purpose = read_rdb(buffer, visit)?;
        buffer.fill()?;
        match (purpose, buffer.unconsumed()) {
            (Purpose::Base, []) if place == Place::Alone => {
                return visit(Record::Remark(ONLY_BASE.to_owned()));
            }
            (_, [] | [b'*', b'0'..=b'9', ..] | [b'#', b'T', b'S', ..]) => {}
            (Purpose::Dump, _) => return skip_trailer(buffer, visit),
            (Purpose::Base | Purpose::Preamble, _) => {}
        }
    }
    if read_commands(buffer, visit)? {
        return Ok(());
    }
    ensure!(place != Place::Earlier, "it ends in the middle of a command; copy it again");
    visit(Record::Remark(INCOMPLETE.to_owned()))
}

/// Skips the bytes after a complete dump, as Redis does. Fails if they contain data, which would be lost.
fn skip_trailer(buffer: &mut Buffer<'_>, visit: &mut Visit<'_>) -> anyhow::Result<()> {
    /// The number of bytes that are searched twice, so that no sign of data is cut by the end of the buffer.
    const OVERLAP_BYTES: usize = 8;
    let end = buffer.offset;
    let rest = buffer.unconsumed();
    if rest.len() == END_MARK_BYTES && rest.iter().all(u8::is_ascii_hexdigit) {
        return Ok(());
    }
    loop {
        let rest = buffer.unconsumed();
        let has = |sign: &[u8]| rest.windows(sign.len()).any(|window| window == sign);
        ensure!(
            !has(b"REDIS00") && !has(b"VALKEY0"),
            "another RDB file follows after byte {end}; name each file by itself instead of joining them"
        );
        ensure!(!has(b"\r\n$"), "it is damaged after byte {end}; copy it again, or try redis-check-aof");
        buffer.consume(rest.len().saturating_sub(OVERLAP_BYTES));
        if !buffer.fill()? {
            let bytes = buffer.offset + buffer.unconsumed().len() as u64 - end;
            return visit(Record::Remark(format!("{bytes} bytes after its end are ignored, as Redis would")));
        }
    }
}

fn read_rdb(buffer: &mut Buffer<'_>, visit: &mut Visit<'_>) -> anyhow::Result<Purpose> {
    let header = buffer.unconsumed().first_chunk().ok_or(FileError::Header);
    let mut reader = header.and_then(Reader::new).map_err(|error| explain(&error, buffer))?;
    buffer.consume(HEADER_BYTES);
    loop {
        let next = reader.next_item(buffer.unconsumed()).map_err(|error| explain(&error, buffer))?;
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
            Item::Indexes(record) => visit(Record::Indexes(
                search::Catalog::decode(&record).context("its search indexes cannot be read")?,
            ))?,
            Item::Metadata => {}
            Item::End => return Ok(reader.info().purpose),
        }
    }
}

/// Adds the next step to an error of the RDB item at the front of `buffer`.
fn explain(error: &FileError, buffer: &Buffer<'_>) -> anyhow::Error {
    const FORK: &str =
        "if Redis Enterprise or another fork wrote it, copy its keys into a Redis and save them there";
    let offset = buffer.offset;
    match error {
        FileError::Header => anyhow!(foreign::explain(buffer.unconsumed())),
        FileError::ForeignType(_) => {
            anyhow!("{error}, at byte {offset}; {FORK}, or else copy the file again")
        }
        FileError::Version(1000..) => anyhow!("{error}; {FORK}"),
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
    let mut decoder = Decoder::default();
    let mut db = 0;
    let mut transaction = None::<Vec<Record>>;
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
            [name] if name.eq_ignore_ascii_case(b"multi") => transaction = transaction.or(Some(Vec::new())),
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
