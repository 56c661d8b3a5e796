//! Overwrites the passwords and secrets among a server's arguments, which every user of the machine can list.
//!
//! They are visible until the server has read its configuration, and in whatever has started it.

use std::{
    ffi::OsString,
    fs::{self, File},
    io,
    os::unix::{ffi::OsStrExt as _, fs::FileExt as _},
    sync::OnceLock,
};

use crate::config::may_have_login;

/// The parts of the names of flags whose values may be secret.
const SECRET: [&str; 7] =
    ["pass", "secret", "masterauth", "primaryauth", "user", "config-set", "rename-command"];
/// The position of `arg_start` in `/proc/self/stat`, among the fields after the process's name.
const START_FIELD: usize = 45;

/// Returns the arguments of this process as they were given.
pub fn given() -> &'static [OsString] {
    static GIVEN: OnceLock<Vec<OsString>> = OnceLock::new();
    GIVEN.get_or_init(|| std::env::args_os().collect())
}

/// Overwrites the secrets in the list of processes. From then on, only [`given`] has them.
pub(crate) fn hide_secrets() -> io::Result<()> {
    let arguments = Vec::from_iter(given().iter().map(|argument| argument.as_bytes()));
    let shown = masked(&arguments);
    if shown == arguments {
        return Ok(());
    }
    let stat = fs::read_to_string("/proc/self/stat")?;
    let start = stat.rsplit_once(')').and_then(|(_, fields)| fields.split_whitespace().nth(START_FIELD));
    let start = start.and_then(|start| start.parse().ok()).ok_or(io::ErrorKind::Unsupported)?;
    let memory = File::options().read(true).write(true).open("/proc/self/mem")?;
    // A loader or an emulator may have put arguments of its own there.
    let expected = arguments.join(&0);
    let mut found = vec![0; expected.len()];
    memory.read_exact_at(&mut found, start)?;
    match found == expected {
        true => memory.write_all_at(&shown.join(&0), start),
        false => Err(io::ErrorKind::Unsupported.into()),
    }
}

/// Returns the arguments with an asterisk for each byte of a secret. A flag of Redis can have several values.
fn masked(arguments: &[&[u8]]) -> Vec<Vec<u8>> {
    let mut is_secret = false;
    let mut awaits_secret = false;
    let mask = |argument: &&[u8]| {
        let mut kept = 0;
        if !std::mem::take(&mut awaits_secret) && argument.starts_with(b"--") {
            let end = argument.iter().position(|byte| b"= ".contains(byte));
            let name = String::from_utf8_lossy(&argument[..end.unwrap_or(argument.len())]).to_lowercase();
            is_secret = SECRET.iter().any(|part| name.contains(part)) && !name.ends_with("-file");
            awaits_secret = is_secret && end.is_none();
            kept = end.map_or(argument.len(), |end| end + 1);
        }
        let mut shown = argument.to_vec();
        if is_secret || may_have_login(&String::from_utf8_lossy(argument)) {
            shown[kept..].fill(b'*');
        }
        shown
    };
    arguments.iter().map(mask).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_values_of_secret_flags_are_masked() {
        for (given, expected) in [
            ("server|--requirepass|hush|--port|1", "server|--requirepass|****|--port|1"),
            ("--cluster-secret=hush|--RequirePass hush", "--cluster-secret=****|--RequirePass ****"),
            ("--requirepass|--hush|--user|ann|>hush", "--requirepass|******|--user|***|*****"),
            ("--requirepass-file|a|--archive|s3://a:b@c", "--requirepass-file|a|--archive|**********"),
        ] {
            let arguments = Vec::from_iter(given.split('|').map(str::as_bytes));
            assert_eq!(masked(&arguments).join(&b'|'), expected.as_bytes(), "{given}");
        }
    }
}
