//! Separates redis-server's part of the command line from the flags of `miraft server`.

use std::{ffi::OsString, path::PathBuf};

use daemon::config::GivenAt;

use super::{
    source::{self, Directive},
    vocabulary,
};

/// The paragraph of `--help` about redis-server's settings.
pub(crate) const HELP: &str = "The first argument may be a redis.conf. The flags of redis-server work too, such as --port,\n\
                               --bind, --dir, --requirepass, --maxmemory and --unixsocket. Other users of the machine can see\n\
                               a flag, so prefer --requirepass-file FILE for the password.";

/// The arguments after `miraft server`.
#[derive(Debug, Default)]
pub(crate) struct CommandLine {
    /// The arguments for the parser of the server's own flags.
    pub own: Vec<OsString>,
    /// The path of a redis.conf.
    pub(super) file: Option<PathBuf>,
    pub(super) directives: Vec<Directive>,
}

impl CommandLine {
    /// Splits `arguments`. `command` says which flags are the server's own.
    pub fn split(arguments: impl IntoIterator<Item = OsString>, command: &clap::Command) -> Self {
        let is_own = |name: &str| {
            command.get_arguments().any(|arg| arg.get_long() == Some(name) && !arg.is_hide_set())
        };
        let is_flag = |word: &OsString| word.as_encoded_bytes().starts_with(b"--");
        let mut line = Self::default();
        let mut arguments = arguments.into_iter().peekable();
        if let Some(file) = arguments.next_if(|first| !first.as_encoded_bytes().starts_with(b"-")) {
            line.add_file(file.into(), true);
        }
        while let Some(word) = arguments.next() {
            let flag = word.to_str().and_then(|word| word.strip_prefix("--")).unwrap_or_default();
            let (flag, inline) = flag
                .split_once('=')
                .filter(|(name, _)| !name.contains(' '))
                .map_or((flag, None), |(flag, value)| (flag, Some(value)));
            if flag == "config"
                && let Some(file) = inline.map(OsString::from).or_else(|| arguments.next())
            {
                line.add_file(file.into(), false);
                continue;
            }
            // As for redis-server, `--save ""` may be one word.
            let mut words = source::words(flag).unwrap_or_default().into_iter();
            let name = words.next().unwrap_or_default().to_lowercase();
            let name = if name == "host" { "bind".to_owned() } else { name };
            if is_own(&name) || !vocabulary::is_directive(&name) {
                line.own.push(word);
                continue;
            }
            let mut args: Vec<String> = words.chain(inline.map(str::to_owned)).collect();
            while let Some(value) = arguments.next_if(|word| !is_flag(word)) {
                args.push(value.to_string_lossy().into_owned());
            }
            line.directives.push(Directive { given_at: GivenAt::Flag(name.clone()), name, args });
        }
        line
    }

    /// Takes a file for a redis.conf or for TOML by its extension, and without one by where it was named.
    fn add_file(&mut self, file: PathBuf, is_first_argument: bool) {
        let is_of_redis = match file.extension().and_then(|extension| extension.to_str()) {
            Some("toml") => false,
            // Earlier versions read TOML from a file of any name.
            Some("conf") if !is_first_argument => {
                daemon::config::read_text(&file).is_ok_and(|text| text.parse::<toml::Table>().is_err())
            }
            _ => is_first_argument,
        };
        match is_of_redis {
            true => self.file = Some(file),
            false => self.own.extend(["--config".into(), file.into()]),
        }
    }
}
