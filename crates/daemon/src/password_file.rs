//! Reads a password from a file, which keeps it out of the arguments that every user of the machine can see.
//!
//! No error quotes the file's content. An empty file is refused, because it would leave a server without a password.

use std::{fs::File, io::Read as _, path::Path};

use anyhow::{anyhow, ensure};

const BYTES_MAX: usize = 16 << 10;

/// Returns the file's only line, without its line ending. Blanks belong to the password.
pub fn read(path: &Path) -> anyhow::Result<String> {
    let shown = path.display();
    let mut bytes = Vec::new();
    File::open(path).and_then(|file| file.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes)).map_err(
        |error| anyhow!("cannot read {shown} ({error}): check the path and the file's permissions"),
    )?;
    ensure!(bytes.len() <= BYTES_MAX, "{shown} is too large for a password: check the path");
    let text = str::from_utf8(&bytes).map_err(|_| anyhow!("{shown} is not text: save it as UTF-8"))?;
    let password = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    ensure!(!password.is_empty(), "{shown} is empty: write the password into it");
    ensure!(!password.contains('\n'), "{shown} has several lines: keep only the password");
    Ok(password.to_owned())
}
