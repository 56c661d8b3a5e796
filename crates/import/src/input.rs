//! One open file or pipe, whose content can be read several times. Content in gzip format is unpacked on each read.
//!
//! A file stays open and is read only up to its length at the start, so every pass sees the same bytes, even if the
//! server still appends to the file or replaces it. A pipe is copied to a scratch file during the first pass. That
//! file has no name, so it disappears with the process.

use std::{
    cell::{Cell, RefCell},
    fs::{self, File},
    io::{self, BufRead, BufReader, IsTerminal as _, Read, Seek as _},
    os::{
        fd::AsFd as _,
        unix::fs::{FileExt as _, OpenOptionsExt as _},
    },
    path::{Path, PathBuf},
};

use anyhow::{Context as _, ensure};
use daemon::env::Env;
use flate2::bufread::GzDecoder;

/// The path that `-` stands for.
pub(crate) const STDIN: &str = "/dev/stdin";
pub(crate) const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
const GZIP_READ_BYTES: usize = 64 << 10;

/// Returns the name by which messages call a path.
pub(crate) fn name(path: &Path) -> String {
    if path == Path::new(STDIN) { "standard input".to_owned() } else { path.display().to_string() }
}

pub(crate) struct Input {
    name: String,
    /// The file itself, or the scratch file of a pipe.
    file: File,
    /// The number of bytes of `file` that belong to the input.
    known_bytes: Cell<u64>,
    /// The pipe and the directory of its scratch file, until the pipe has ended.
    pipe: RefCell<Option<(File, PathBuf)>>,
}

impl Input {
    /// Opens a file or a pipe. The data of a pipe will be kept in the directory `scratch`.
    pub fn open(path: &Path, scratch: &Path) -> anyhow::Result<Self> {
        let name = name(path);
        // Standard input may be a socket, which cannot be opened by its path.
        let opened = match path == Path::new(STDIN) {
            true => io::stdin().as_fd().try_clone_to_owned().map(File::from),
            false => File::open(path),
        };
        let mut file = opened.with_context(|| format!("cannot read {name}"))?;
        ensure!(!file.is_terminal(), "{name} is a terminal; pipe the data into it, or name a file");
        let metadata = file.metadata()?;
        if metadata.is_file() && file.stream_position()? == 0 {
            return Ok(Self { name, file, known_bytes: metadata.len().into(), pipe: None.into() });
        }
        let copy =
            create_nameless(scratch).map_err(|error| no_scratch(scratch, &error)).context(name.clone())?;
        Ok(Self { name, file: copy, known_bytes: 0.into(), pipe: Some((file, scratch.to_owned())).into() })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the length of a file, or the number of bytes that a pipe has given so far.
    pub fn known_bytes(&self) -> u64 {
        self.known_bytes.get()
    }

    /// Returns a reader of the unpacked content from its start. It tells `progress` the length of each piece that
    /// it takes from the file.
    pub fn content<'a>(&'a self, progress: &'a dyn Fn(u64)) -> io::Result<Box<dyn Read + 'a>> {
        let mut pass = Pass { input: self, offset: 0, progress };
        let mut magic = Vec::new();
        pass.by_ref().take(GZIP_MAGIC.len() as u64).read_to_end(&mut magic)?;
        let is_gzip = magic == GZIP_MAGIC;
        let bytes = io::Cursor::new(magic).chain(pass);
        Ok(match is_gzip {
            true => Box::new(Gzip(Some(GzDecoder::new(BufReader::with_capacity(GZIP_READ_BYTES, bytes))))),
            false => Box::new(bytes),
        })
    }

    /// Reads the next bytes of the pipe, if there is one, and appends them to the scratch file.
    fn read_pipe(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut open = self.pipe.borrow_mut();
        let Some((pipe, scratch)) = &mut *open else { return Ok(0) };
        let read = pipe.read(buffer)?;
        self.file
            .write_all_at(&buffer[..read], self.known_bytes())
            .map_err(|error| no_scratch(scratch, &error))?;
        self.known_bytes.set(self.known_bytes() + read as u64);
        if read == 0 && !buffer.is_empty() {
            *open = None;
        }
        Ok(read)
    }
}

/// Creates a file in `dir` that only this process can reach.
fn create_nameless(dir: &Path) -> io::Result<File> {
    let path = dir.join(format!("miraft-import-{:016x}", Env::real().entropy.next_u64()));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(path)?;
    Ok(file)
}

fn no_scratch(dir: &Path, error: &io::Error) -> io::Error {
    let dir = dir.display();
    io::Error::other(format!(
        "cannot keep its data in {dir}: {error}; name a directory with room with --scratch"
    ))
}

/// One pass over the stored bytes of an input.
struct Pass<'a> {
    input: &'a Input,
    offset: u64,
    progress: &'a dyn Fn(u64),
}

impl Read for Pass<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let known = (self.input.known_bytes() - self.offset).min(buffer.len() as u64) as usize;
        let read = match known {
            0 => self.input.read_pipe(buffer)?,
            _ => self.input.file.read_at(&mut buffer[..known], self.offset)?,
        };
        if read == 0 && known > 0 {
            return Err(io::Error::other("it has become shorter while it was read; import a copy of it"));
        }
        self.offset += read as u64;
        (self.progress)(read as u64);
        Ok(read)
    }
}

/// The decoder of the current member of a gzip file; `None` after the last one. Unlike flate2's decoder for several
/// members, it skips zeros after a member, as gzip does.
struct Gzip<R>(Option<GzDecoder<R>>);

impl<R: BufRead> Read for Gzip<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.0 {
            let read = member.read(buffer).map_err(|error| match error.kind() {
                io::ErrorKind::InvalidInput | io::ErrorKind::UnexpectedEof => {
                    io::Error::other("its gzip data is cut off or damaged; compress or copy it again")
                }
                _ => error,
            })?;
            if read > 0 || buffer.is_empty() {
                return Ok(read);
            }
            let rest = member.get_mut();
            while rest.fill_buf()?.first() == Some(&0) {
                rest.consume(1);
            }
            let has_more = !rest.fill_buf()?.is_empty();
            self.0 = self.0.take().filter(|_| has_more).map(|member| GzDecoder::new(member.into_inner()));
        }
        Ok(0)
    }
}
