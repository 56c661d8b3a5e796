//! Finds the files that a path on the command line stands for.
//!
//! Since Redis 7 an append-only "file" is a directory. Its manifest has one line for each file:
//! `file NAME seq N type T`, where T is `b` (the base), `i` (an increment) or `h` (history, no longer needed).

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail, ensure};

/// Returns the files to read for `path`, in order: the file itself, or the files that a manifest lists.
pub(super) fn of(path: &Path) -> anyhow::Result<Vec<PathBuf>> {
    if is_manifest(path) {
        return listed_in(path);
    }
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let entries = fs::read_dir(path).with_context(|| format!("cannot read {}", path.display()))?;
    let manifests: Vec<_> =
        entries.flatten().map(|entry| entry.path()).filter(|path| is_manifest(path)).collect();
    match &manifests[..] {
        [manifest] => listed_in(manifest),
        [] => bail!("{} has no .manifest file: name Redis's dump.rdb or its appendonlydir", path.display()),
        _ => bail!("{} has several .manifest files: name the one to import", path.display()),
    }
}

fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "manifest")
}

fn listed_in(manifest: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let text = fs::read_to_string(manifest).with_context(|| format!("cannot read {}", manifest.display()))?;
    let names = names(&text).with_context(|| format!("{} is damaged; copy it again", manifest.display()))?;
    Ok(names.iter().map(|name| manifest.with_file_name(name)).collect())
}

/// Returns the name of the base file, then the names of the increments.
fn names(manifest: &str) -> anyhow::Result<Vec<String>> {
    let mut names = Vec::new();
    for (number, line) in (1..).zip(manifest.trim_start_matches('\u{feff}').lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        // Redis quotes names as it quotes the arguments of an inline command.
        let (line, mut decoder) = (format!("{line}\n"), resp::Decoder::default());
        decoder.decode(line.as_bytes()).ok().with_context(|| format!("line {number} has an open quote"))?;
        let words: Vec<_> = decoder.args(line.as_bytes()).map(String::from_utf8_lossy).collect();
        let value = |key| words.as_chunks().0.iter().find(|[name, _]| name == key).map(|[_, value]| &**value);
        match (value("file").filter(|name| !name.contains('/')), value("type")) {
            (Some(name), Some("b")) => names.insert(0, name.to_owned()),
            (Some(name), Some("i")) => names.push(name.to_owned()),
            (Some(_), Some("h")) => {}
            _ => bail!("line {number} is not `file NAME seq NUMBER type b|i|h`"),
        }
    }
    ensure!(!names.is_empty(), "it lists no file");
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::names;

    #[test]
    fn the_base_comes_first_and_history_is_left_out() {
        let manifest = "# note\r\nfile a.1.incr seq 1 type h\r\nfile \"my a.2.incr\" seq 2 type i startoffset 7\r\n\
                        file a.2.base seq 2 type b\r\n\r\nfile a.3.incr seq 3 type i";
        assert_eq!(names(manifest).unwrap(), ["a.2.base", "my a.2.incr", "a.3.incr"]);
        for wrong in ["", "file a", "file ../a seq 1 type b", "file \"a seq 1 type b"] {
            assert!(names(wrong).is_err(), "{wrong}");
        }
    }
}
