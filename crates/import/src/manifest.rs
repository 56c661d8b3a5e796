//! The manifest of an append-only directory, and the names of the parts that it lists.
//!
//! Since Redis 7 an append-only "file" is a directory. Its manifest has one line for each file:
//! `file NAME seq N type T`, where T is `b` (the base), `i` (an increment) or `h` (history, no longer needed).
//! Any file of the directory may have been compressed, and then has `.gz` after its name.

use std::{
    fs,
    io::Read as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail, ensure};

use crate::input::Input;

/// The most bytes of a manifest that are read. A real one has a few hundred.
const MANIFEST_BYTES_MAX: u64 = 1 << 20;

/// Returns the name of a file without `.gz`.
pub(crate) fn plain_name(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.strip_suffix(".gz").unwrap_or(&name).to_owned()
}

/// Returns true if the file has the name of one that Redis has not finished writing.
pub(crate) fn is_unfinished(path: &Path) -> bool {
    plain_name(path).starts_with("temp-")
}

/// Returns the entries of a directory, sorted by name.
pub(crate) fn entries(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let listed = fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<_> = listed.with_context(|| format!("cannot read {}", dir.display()))?;
    paths.sort();
    Ok(paths)
}

/// Returns the directory that contains a file.
pub(crate) fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

pub(crate) fn is_manifest(path: &Path) -> bool {
    plain_name(path).ends_with(".manifest")
}

/// Returns the manifests among the entries of a directory. An unfinished one counts only if it is alone, because
/// `appendfilename` may begin with `temp-` too.
pub(crate) fn manifests(entries: &[PathBuf]) -> Vec<&PathBuf> {
    let all = entries.iter().filter(|path| is_manifest(path));
    let (unfinished, finished): (Vec<_>, Vec<_>) = all.partition(|path| is_unfinished(path));
    if finished.is_empty() { unfinished } else { finished }
}

/// The meaning of a name that Redis gives to a part: `PREFIX.SEQ.base.rdb`, `PREFIX.SEQ.base.aof` or
/// `PREFIX.SEQ.incr.aof`.
pub(crate) struct PartName {
    prefix: String,
    seq: u64,
    is_base: bool,
}

impl PartName {
    pub fn of(path: &Path) -> Option<Self> {
        let name = plain_name(path);
        let base = name.strip_suffix(".base.rdb").or_else(|| name.strip_suffix(".base.aof"));
        let (prefix, seq) = base.or_else(|| name.strip_suffix(".incr.aof"))?.rsplit_once('.')?;
        Some(Self { prefix: prefix.to_owned(), seq: seq.parse().ok()?, is_base: base.is_some() })
    }
}

/// The names of the files that a manifest lists.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Manifest {
    base: Option<String>,
    increments: Vec<String>,
    history: Vec<String>,
}

impl Manifest {
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let input = Input::open(path, &std::env::temp_dir())?;
        let mut text = Vec::new();
        let read = input.content(&|_| {}).and_then(|all| all.take(MANIFEST_BYTES_MAX).read_to_end(&mut text));
        read.with_context(|| format!("cannot read {}", path.display()))?;
        let parsed = Self::parse(&String::from_utf8_lossy(&text));
        parsed.with_context(|| format!("{} is damaged; copy it again", path.display()))
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let mut manifest = Self::default();
        for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim)) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            // Redis quotes names as it quotes the arguments of an inline command.
            let words = resp::inline::words(line.as_bytes()).ok();
            let words = words.with_context(|| format!("line {number} has an open quote"))?;
            let words: Vec<_> = words.iter().map(|word| String::from_utf8_lossy(word)).collect();
            let value =
                |key| words.as_chunks().0.iter().find(|[name, _]| name == key).map(|[_, value]| &**value);
            let name = value("file").filter(|name| !name.contains('/')).map(str::to_owned);
            ensure!(name.as_ref().is_none_or(|name| !manifest.lists(name)), "line {number} repeats a file");
            match (name, value("type")) {
                (Some(_), Some("b")) if manifest.base.is_some() => bail!("line {number} names a second base"),
                (Some(name), Some("b")) => manifest.base = Some(name),
                (Some(name), Some("i")) => manifest.increments.push(name),
                (Some(name), Some("h")) => manifest.history.push(name),
                _ => bail!("line {number} is not `file NAME seq NUMBER type b|i|h`"),
            }
        }
        ensure!(manifest.needed().next().is_some(), "it lists no file");
        Ok(manifest)
    }

    /// Returns the name of the base, then the names of the increments.
    fn needed(&self) -> impl Iterator<Item = &String> {
        self.base.iter().chain(&self.increments)
    }

    pub fn lists(&self, name: &str) -> bool {
        self.needed().chain(&self.history).any(|listed| listed == name)
    }

    /// Returns the files to read for the manifest at `path`, in order. Fails unless they are all of the data.
    pub fn files(&self, path: &Path) -> anyhow::Result<Vec<PathBuf>> {
        const ADVICE: &str = "stop the server's writers, and copy the whole directory again";
        let has_bytes = |file: &Path| file.metadata().is_ok_and(|metadata| metadata.len() > 0);
        let shown = path.display();
        let mut files = Vec::new();
        for name in self.needed() {
            let forms = [path.with_file_name(name), path.with_file_name(format!("{name}.gz"))];
            let file = forms.into_iter().find(|file| file.is_file());
            let file = file.with_context(|| format!("{shown} lists {name:?}, which is missing; {ADVICE}"))?;
            ensure!(has_bytes(&file) || !name.ends_with(".rdb"), "{} is empty; {ADVICE}", file.display());
            files.push(file);
        }
        ensure!(
            self.increments.iter().filter_map(|name| seq(name)).is_sorted(),
            "{shown} is out of order; {ADVICE}"
        );
        // A directory that cannot be listed may still let its files be read.
        let others = entries(parent(path)).unwrap_or_default();
        if let Some(other) = others.iter().find(|other| self.omits(path, other) && has_bytes(other)) {
            bail!(
                "{shown} does not list {}, which has data that its files lack; {ADVICE}",
                plain_name(other)
            );
        }
        Ok(files)
    }

    /// Returns true if `file` is a part that the manifest at `path` should list and does not, as happens to a
    /// manifest that is cut off or older than its directory.
    fn omits(&self, path: &Path, file: &Path) -> bool {
        let is_own =
            |part: &PartName| plain_name(path).strip_suffix(".manifest") == Some(part.prefix.as_str());
        match PartName::of(file).filter(|part| is_own(part) && !self.lists(&plain_name(file))) {
            // A newer base is a rewrite of the listed files, and an older increment is contained in the base.
            Some(PartName { is_base: true, .. }) => self.base.is_none(),
            Some(part) => {
                self.increments.first().and_then(|name| seq(name)).is_none_or(|first| first < part.seq)
            }
            None => false,
        }
    }
}

fn seq(name: &str) -> Option<u64> {
    PartName::of(Path::new(name)).map(|part| part.seq)
}

#[cfg(test)]
mod tests {
    use super::Manifest;

    #[test]
    fn the_base_comes_first_and_history_is_left_out() {
        let manifest = "# note\r\nfile a.1.incr seq 1 type h\r\nfile \"my a.2.incr\" seq 2 type i startoffset 7\r\n\
                        file a.2.base seq 2 type b\r\n\r\nfile a.3.incr seq 3 type i";
        let manifest = Manifest::parse(manifest).unwrap();
        assert_eq!(manifest.needed().collect::<Vec<_>>(), ["a.2.base", "my a.2.incr", "a.3.incr"]);
        for wrong in [
            "",
            "file a",
            "file ../a seq 1 type b",
            "file \"a seq 1 type b",
            "file a seq 1 type b\nfile b seq 2 type b",
            "file a seq 1 type i\nfile a seq 1 type i",
        ] {
            assert!(Manifest::parse(wrong).is_err(), "{wrong}");
        }
    }
}
