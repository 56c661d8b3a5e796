//! Reads the files that hold a secret, a password, users, a key or a certificate, whichever editor has saved them.
//!
//! A byte order mark, the kind of line endings and blank last lines change no such file. No error quotes the content.

use std::{
    fs::File,
    io::{self, Read as _},
    path::Path,
};

use anyhow::{anyhow, ensure};

/// The size of the largest file, which is one of users.
const FILE_BYTES_MAX: usize = 64 << 20;
const TEXT_BYTES_MAX: usize = 16 << 10;

/// Returns the [`cleaned`] content of a file.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    read_at_most(path, FILE_BYTES_MAX)
}

pub(crate) fn read_at_most(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    match bytes.len() <= bytes_max {
        true => Ok(cleaned(&bytes)),
        false => Err(io::Error::new(io::ErrorKind::FileTooLarge, "it is too large")),
    }
}

/// Returns the lines of a text with a line feed between them, and without a byte order mark and blank last lines.
pub(crate) fn cleaned(bytes: &[u8]) -> Vec<u8> {
    let text = unmarked(bytes);
    let lines = text.split(|&byte| byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    let mut lines = Vec::from_iter(lines.flat_map(|line| line.split(|&byte| byte == b'\r')));
    while lines.pop_if(|line| line.trim_ascii().is_empty()).is_some() {}
    lines.join(&b'\n')
}

/// Returns the bytes after a byte order mark, in UTF-8 if the mark is that of UTF-16. Other bytes stay as they are.
fn unmarked(bytes: &[u8]) -> Vec<u8> {
    let (text, unit): (_, fn([u8; 2]) -> u16) = match bytes {
        [0xEF, 0xBB, 0xBF, text @ ..] => return text.to_vec(),
        [0xFF, 0xFE, text @ ..] => (text, u16::from_le_bytes),
        [0xFE, 0xFF, text @ ..] => (text, u16::from_be_bytes),
        _ => return bytes.to_vec(),
    };
    let units = Vec::from_iter(text.as_chunks::<2>().0.iter().copied().map(unit));
    String::from_utf16(&units).map_or_else(|_| bytes.to_vec(), String::into_bytes)
}

/// Returns the content of a file with a secret or a password.
pub fn read_text(path: &Path) -> anyhow::Result<String> {
    let shown = path.display();
    let bytes = read_at_most(path, TEXT_BYTES_MAX).map_err(|error| {
        anyhow!("cannot read {shown} ({error}): check the path and the file's permissions")
    })?;
    String::from_utf8(bytes).map_err(|_| anyhow!("{shown} is not text: save it as UTF-8"))
}

/// Returns the only line of a file. Its blanks belong to the password. An empty file is refused, because it would leave a server
/// without a password.
pub fn read_password(path: &Path) -> anyhow::Result<String> {
    let password = read_text(path)?;
    ensure!(!password.is_empty(), "{} is empty: write the password into it", path.display());
    ensure!(!password.contains('\n'), "{} has several lines: keep only the password", path.display());
    Ok(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_editor_changes_no_content() {
        let text = " größer \n\nnext ";
        for (mark, newline) in [("", "\n"), ("\u{feff}", "\n"), ("\u{feff}", "\r\n"), ("", "\r")] {
            for end in ["", "\n", "\n\n", "\n \t\n\n "] {
                let saved = format!("{mark}{text}{end}").replace('\n', newline);
                assert_eq!(cleaned(saved.as_bytes()), text.as_bytes(), "{saved:?}");
                for unit in [u16::to_le_bytes, u16::to_be_bytes].into_iter().filter(|_| !mark.is_empty()) {
                    assert_eq!(
                        cleaned(&Vec::from_iter(saved.encode_utf16().flat_map(unit))),
                        text.as_bytes()
                    );
                }
            }
        }
        assert_eq!(cleaned(b"user \xFF\r\n"), b"user \xFF");
    }
}
