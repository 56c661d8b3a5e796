//! Reads the directives of a redis.conf, and of the files that it includes.

use std::{
    fs,
    path::{Path, PathBuf},
};

use daemon::config::{self, GivenAt, Problem};

/// The most files that one configuration may include.
const FILES_MAX: usize = 256;

/// One line of a file, or one flag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Directive {
    pub given_at: GivenAt,
    /// The name in lower case.
    pub name: String,
    pub args: Vec<String>,
}

/// Appends the directives of a file.
pub(super) fn read(file: &Path, directives: &mut Vec<Directive>, problems: &mut Vec<Problem>) {
    Reader { directives, problems, open: Vec::new(), files: 0 }.file(file);
}

/// Appends `given`, with the directives of the files that they include in their place.
pub(super) fn expand(given: Vec<Directive>, directives: &mut Vec<Directive>, problems: &mut Vec<Problem>) {
    let mut reader = Reader { directives, problems, open: Vec::new(), files: 0 };
    given.into_iter().for_each(|directive| reader.directive(directive));
}

struct Reader<'a> {
    directives: &'a mut Vec<Directive>,
    problems: &'a mut Vec<Problem>,
    /// The canonical paths of the files that are being read, outermost first.
    open: Vec<PathBuf>,
    files: usize,
}

impl Reader<'_> {
    fn file(&mut self, path: &Path) {
        let text = match config::read_text(path) {
            Ok(text) => text,
            Err(Problem::Unreadable { path, cause }) => {
                let cause = cause.replace(" given with --config", "").replace("--config ", "");
                return self.problems.push(Problem::Unreadable { path, cause });
            }
            Err(problem) => return self.problems.push(problem),
        };
        self.open.extend(fs::canonicalize(path).or_else(|_| std::path::absolute(path)));
        for (line, content) in (1..).zip(text.lines().map(str::trim)) {
            if content.is_empty() || content.starts_with('#') {
                continue;
            }
            let given_at = GivenAt::File { path: path.to_owned(), line };
            // The messages do not quote the line, which may hold a password.
            match words(content).as_deref() {
                Ok([name, args @ ..]) => {
                    self.directive(Directive { given_at, name: name.to_lowercase(), args: args.to_vec() });
                }
                Ok([]) => {}
                Err(cause) => self.problems.push(Problem::Text { given_at, cause: cause.to_string() }),
            }
        }
        self.open.pop();
    }

    fn directive(&mut self, directive: Directive) {
        if directive.name != "include" {
            return self.directives.push(directive);
        }
        if let Err(fix) = self.include(&directive.args) {
            self.problems.push(Problem::Invalid { given_at: directive.given_at, key: directive.name, fix });
        }
    }

    fn include(&mut self, args: &[String]) -> Result<(), String> {
        let [pattern] = args else { return Err("give one path".to_owned()) };
        let dir = self.directives.iter().rfind(|it| it.name == "dir").and_then(|it| it.args.first());
        let mut paths = matching(Path::new(pattern));
        if let Some(dir) = dir.filter(|_| !paths.iter().any(|path| path.exists())) {
            paths = matching(&Path::new(dir).join(pattern));
        }
        for path in paths {
            let shown = path.display();
            let canonical = fs::canonicalize(&path)
                .map_err(|error| format!("cannot read {shown} ({error}): check the path"))?;
            if self.open.contains(&canonical) {
                return Err(format!("{shown} includes itself through this line: remove it"));
            }
            self.files += 1;
            if self.files > FILES_MAX {
                return Err(format!("more than {FILES_MAX} files are included: merge them"));
            }
            self.file(&path);
        }
        Ok(())
    }
}

/// Splits a line into its words, with Redis's quotes and escapes.
pub(super) fn words(line: &str) -> Result<Vec<String>, &'static str> {
    let words = resp::inline::words(line.as_bytes())
        .map_err(|_| "a quote is not closed, or text follows it: correct the line")?;
    let words: Result<_, _> = words.into_iter().map(String::from_utf8).collect();
    words.map_err(|_| {
"an escape gives bytes that are not UTF-8: choose a value in UTF-8, or give such a password by its SHA-256, \
         as in `user default on #DIGEST ~* &* +@all`"
})
}

/// Returns the files whose names match the wildcards in the last part of `pattern`, sorted, or else the path itself.
fn matching(pattern: &Path) -> Vec<PathBuf> {
    let Some(name) = pattern.file_name().map(|name| name.as_encoded_bytes()) else {
        return vec![pattern.to_owned()];
    };
    if !name.iter().any(|byte| b"*?[".contains(byte)) {
        return vec![pattern.to_owned()];
    }
    let dir = pattern.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let matches = |found: &[u8]| !found.starts_with(b".") && commands::glob::matches(name, found);
    let mut paths: Vec<_> = entries
        .filter(|entry| matches(entry.file_name().as_encoded_bytes()))
        .map(|entry| entry.path())
        .collect();
    paths.sort();
    paths
}
