//! Reads and decodes a configuration file, and explains encoding and copy-paste errors with their line.
//!
//! UTF-8 and UTF-16 are read. Other encodings are refused, not guessed, except in lines that are comments.

use std::{fs::File, io, io::Read as _, os::unix::fs::FileTypeExt as _, path::Path};

use super::problem::{GivenAt, Problem};

const BYTES_MAX: u64 = 1 << 20;

/// An error on one line of a configuration file.
#[derive(Debug, PartialEq, Eq)]
struct LineProblem {
    line: usize,
    cause: String,
}

impl LineProblem {
    /// Creates an error on the line where the text `before` ends.
    fn after(before: &str, cause: impl Into<String>) -> Self {
        Self { line: 1 + normalize_newlines(before).matches('\n').count(), cause: cause.into() }
    }

    fn in_file(self, path: &Path) -> Problem {
        Problem::Text {
            given_at: GivenAt::File { path: path.to_owned(), line: self.line },
            cause: self.cause,
        }
    }
}

/// Reads and decodes the file at `path`, and normalises its line endings to a line feed.
pub fn read(path: &Path) -> Result<String, Problem> {
    let unreadable = |cause| Problem::Unreadable { path: path.to_owned(), cause };
    let bytes = bytes(path).map_err(|error| unreadable(cause_of(&error)))?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(unreadable("larger than 1 MiB; check the path given with --config".to_owned()));
    }
    decode(&bytes).map_err(|problem| problem.in_file(path))
}

/// Reads at most one byte more than the size limit from a file, so that an oversized file can be detected.
fn bytes(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let kind = file.metadata()?.file_type();
    // Devices are refused, except /dev/null, which counts as an empty file.
    if kind.is_block_device() || kind.is_char_device() && path != Path::new("/dev/null") {
        return Err(io::Error::other("a device, not a file"));
    }
    let mut bytes = Vec::new();
    file.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Describes why a configuration file cannot be read, with advice.
fn cause_of(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "no such file; check the path given with --config".to_owned(),
        io::ErrorKind::PermissionDenied => {
            "permission denied; let the user of this process read the file".to_owned()
        }
        io::ErrorKind::IsADirectory => "a directory; give --config the path of a file".to_owned(),
        _ => format!("{error}; check the path given with --config"),
    }
}

fn decode(bytes: &[u8]) -> Result<String, LineProblem> {
    let text = match bytes {
        [0xFF, 0xFE, text @ ..] => utf16(text, u16::from_le_bytes)?,
        [0xFE, 0xFF, text @ ..] => utf16(text, u16::from_be_bytes)?,
        // UTF-16 without a byte order mark is recognised by its first character, which is ASCII in TOML.
        [1..=0x7F, 0, ..] => utf16(bytes, u16::from_le_bytes)?,
        [0, 1..=0x7F, ..] => utf16(bytes, u16::from_be_bytes)?,
        _ => utf8(&with_valid_comments(bytes))?.to_owned(),
    };
    match text.find('\0') {
        Some(at) => Err(LineProblem::after(&text[..at], "not text; check the path given with --config")),
        None => Ok(normalize_newlines(&text)),
    }
}

/// Replaces the bytes that are not UTF-8 in each line that is a comment.
fn with_valid_comments(bytes: &[u8]) -> Vec<u8> {
    let mend = |line: &[u8]| match line.trim_ascii_start().starts_with(b"#") {
        true => String::from_utf8_lossy(line).into_owned().into_bytes(),
        false => line.to_vec(),
    };
    bytes.split_inclusive(|byte| b"\r\n".contains(byte)).flat_map(mend).collect()
}

fn utf8(bytes: &[u8]) -> Result<&str, LineProblem> {
    let bytes = bytes.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(bytes);
    std::str::from_utf8(bytes).map_err(|error| {
        let (valid, rest) = bytes.split_at(error.valid_up_to());
        let cause = format!(
            "the byte 0x{:02X} is not UTF-8 (the file may be in another encoding, such as Windows-1252); save the \
             file as UTF-8",
            rest[0]
        );
        LineProblem::after(&String::from_utf8_lossy(valid), cause)
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, LineProblem> {
    let (units, rest) = bytes.as_chunks::<2>();
    let mut text = String::new();
    for character in char::decode_utf16(units.iter().copied().map(unit)) {
        match character {
            Ok(character) => text.push(character),
            Err(_) => return Err(damaged(&text)),
        }
    }
    if rest.is_empty() { Ok(text) } else { Err(damaged(&text)) }
}

fn damaged(before: &str) -> LineProblem {
    LineProblem::after(before, "damaged UTF-16; save the file as UTF-8")
}

/// Converts Windows and old Mac line endings to `
/// `.
fn normalize_newlines(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Explains a TOML syntax error at byte `at` if it is caused by pasted text: a typographic quote or dash, a
/// special space, or a Markdown fence.
pub(super) fn foreign_character(path: &Path, text: &str, at: usize) -> Option<Problem> {
    let at = text.floor_char_boundary(at);
    let is_between = |c: char| c.is_ascii_whitespace();
    // If the offending character stands between spaces, the parser reports the next word, so search backwards
    // too.
    let is_skipped = |c: char| c == ' ' || advice(c).is_some();
    let start = text[..at].rfind(is_between).map_or(0, |space| space + 1);
    let start = text[..start].trim_end_matches(is_skipped).len();
    let end = text[at..].find(is_between).map_or(text.len(), |space| at + space);
    let word = &text[start..end];
    if word.trim_start().starts_with("```") {
        let cause = "``` belongs to Markdown, not to TOML; delete the lines that begin with it";
        return Some(LineProblem::after(&text[..start], cause).in_file(path));
    }
    let (offset, cause) = word.char_indices().find_map(|(offset, c)| Some((offset, advice(c)?)))?;
    Some(LineProblem::after(&text[..start + offset], cause).in_file(path))
}

/// Returns advice for a character that is invisible or looks like TOML punctuation, or `None` for any other.
fn advice(c: char) -> Option<String> {
    let code = format!("U+{:04X}", u32::from(c));
    let instead = match c {
        '“' | '”' | '„' | '‟' | '«' | '»' | '＂' => '"',
        '‘' | '’' | '‚' | '‛' | '`' | '´' | '＇' => '\'',
        '‐' | '‑' | '‒' | '–' | '—' | '−' => '-',
        '＝' => '=',
        '\u{A0}' | '\u{2000}'..='\u{200A}' | '\u{202F}' | '\u{3000}' => {
            return Some(format!(
                "a special space ({code}), such as web pages have; type a plain space instead"
            ));
        }
        '\u{AD}' | '\u{200B}'..='\u{200F}' | '\u{2060}' | '\u{FEFF}' => {
            return Some(format!("an invisible character ({code}); delete the line and type it again"));
        }
        _ => return None,
    };
    Some(format!("the character {c} ({code}) has no meaning in TOML; type {instead} instead"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# größer\nlisten = 'ä:1'\n";

    fn utf16_of(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn unicode_is_read_in_every_encoding() {
        let marked = format!("\u{FEFF}{TEXT}");
        let saved = [
            TEXT.into(),
            marked.clone().into(),
            utf16_of(&marked, u16::to_le_bytes),
            utf16_of(&marked, u16::to_be_bytes),
            utf16_of(TEXT, u16::to_le_bytes),
            utf16_of(TEXT, u16::to_be_bytes),
        ];
        for bytes in saved {
            assert_eq!(decode(&bytes).as_deref(), Ok(TEXT), "{bytes:x?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn lines_may_end_as_on_any_system() {
        assert_eq!(decode(b"a = 1\r\nb = 2\rc = 3\n").as_deref(), Ok("a = 1\nb = 2\nc = 3\n"));
    }

    #[test]
    fn invalid_unicode_is_reported_with_its_line() {
        let problem = |bytes: &[u8]| decode(bytes).expect_err("no text");
        assert!(decode(b"# gr\xF6\xDFer\n").is_ok(), "a comment may be in any encoding");
        let latin = problem(b"a = 1\r\nb = gr\xF6\xDFer\r\n");
        assert_eq!(latin.line, 2);
        assert!(latin.cause.contains("0xF6 is not UTF-8") && latin.cause.contains("save the file as UTF-8"));
        let mut cut = utf16_of("\u{FEFF}a = 1\nb", u16::to_le_bytes);
        cut.pop();
        assert_eq!(problem(&cut), damaged("a = 1\n"));
        assert_eq!(problem(b"a = 1\n\0\0").line, 2);
    }

    #[test]
    fn a_cause_has_a_next_step() {
        let causes = [
            (io::ErrorKind::NotFound, "no such file; check"),
            (io::ErrorKind::PermissionDenied, "permission denied; let the user"),
            (io::ErrorKind::IsADirectory, "a directory; give --config"),
        ];
        for (kind, cause) in causes {
            assert!(cause_of(&kind.into()).starts_with(cause), "{kind}");
        }
    }
}
