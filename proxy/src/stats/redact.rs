//! Hides passwords in commands before MONITOR or SLOWLOG shows them.

use daemon::config::{SECRET_PARAMETERS, may_have_login};

/// The text that replaces a secret argument.
pub const REDACTED: &[u8] = b"(redacted)";

/// Returns true if the value of the parameter with this lower-case name is secret. The name may be misspelt, or one of Redis's.
pub fn is_secret_parameter(name: &str) -> bool {
    SECRET_PARAMETERS.contains(&name) || name.contains("pas")
}

/// Returns true if a word is a URL that may have a password.
pub fn has_login(word: &[u8]) -> bool {
    may_have_login(&String::from_utf8_lossy(word))
}

/// Returns a command's words (name first) with each secret replaced by [`REDACTED`].
pub fn shown<'a>(argv: &[&'a [u8]]) -> Vec<&'a [u8]> {
    let is_secret = secrets(argv);
    argv.iter().enumerate().map(|(at, word)| if is_secret(at) { REDACTED } else { word }).collect()
}

/// Returns a predicate that is true for the index of each secret word in `argv`.
fn secrets<'a>(argv: &'a [&'a [u8]]) -> impl Fn(usize) -> bool + 'a {
    let is =
        move |at: usize, word: &str| argv.get(at).is_some_and(|a| a.eq_ignore_ascii_case(word.as_bytes()));
    let is_config = is(0, "config") && is(1, "set");
    let has_address = is(0, "replicaof") || is(0, "slaveof") || is(0, "migrate");
    let names_secret =
        move |at: usize| is_secret_parameter(&String::from_utf8_lossy(argv[at]).to_lowercase());
    let end = argv.len();
    let all_in = if is(0, "auth") || is(0, "miraft.standby") {
        1..end
    } else if is(0, "miraft.import") || is(0, "sentinel") && (is(1, "set") || is(1, "config")) {
        2..end
    } else if is(0, "hello") {
        // A login may lack the word AUTH.
        let is_plain = end == 4 && is(2, "setname");
        (1..end).find(|&at| is(at, "auth")).map_or(if is_plain { end } else { 2 }, |at| at + 1)..end
    } else if is(0, "acl") && (is(1, "setuser") || is(1, "dryrun")) {
        2..end
    } else if is_config && end % 2 == 1 {
        // A password with a blank may lack its quotes.
        (2..end).find(|&at| names_secret(at)).map_or(end, |at| at + 1)..end
    } else if is(0, "migrate") {
        // MIGRATE's other options take no value, so a value cannot be mistaken for one of these keywords.
        let option = (6..end).find(|&at| is(at, "auth") || is(at, "auth2") || is(at, "keys"));
        let words = |at| if is(at, "keys") { 0 } else { 1 + usize::from(is(at, "auth2")) };
        option.map_or(end..end, |at| at + 1..at + 1 + words(at))
    } else {
        end..end
    };
    move |at| {
        let is_value = is_config && at >= 3 && at % 2 == 1;
        all_in.contains(&at)
            || is_value && names_secret(at - 1)
            || has_address && at == 1 && has_login(argv[at])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown_line(line: &str) -> String {
        let argv: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        shown(&argv).iter().map(|word| String::from_utf8_lossy(word)).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn secrets_are_not_shown() {
        for (line, expected) in [
            ("AUTH hush", "AUTH (redacted)"),
            ("auth user hush", "auth (redacted) (redacted)"),
            ("hello 3 AUTH user hush", "hello 3 AUTH (redacted) (redacted)"),
            ("hello 3 setname me", "hello 3 setname me"),
            ("config set requirepass hush", "config set requirepass (redacted)"),
            ("config SET timeout 5 RequirePass hush", "config SET timeout 5 RequirePass (redacted)"),
            ("config set timeout requirepass", "config set timeout requirepass"),
            ("config set requirepas hush", "config set requirepas (redacted)"),
            ("config set requirepass two hush", "config set requirepass (redacted) (redacted)"),
            ("hello 3 user hush", "hello 3 (redacted) (redacted)"),
            ("sentinel set auth-pass hush", "sentinel set (redacted) (redacted)"),
            ("replicaof redis://hush@host 1", "replicaof (redacted) 1"),
            ("acl setuser me >hush", "acl setuser (redacted) (redacted)"),
            ("MIRAFT.IMPORT START hush", "MIRAFT.IMPORT START (redacted)"),
            ("set auth hello", "set auth hello"),
            ("migrate h 1 k 0 0 COPY AUTH hush REPLACE", "migrate h 1 k 0 0 COPY AUTH (redacted) REPLACE"),
            (
                "MIGRATE h 1 k 0 0 auth2 me hush KEYS a",
                "MIGRATE h 1 k 0 0 auth2 (redacted) (redacted) KEYS a",
            ),
            ("migrate h 1 k 0 0 KEYS auth a", "migrate h 1 k 0 0 KEYS auth a"),
        ] {
            assert_eq!(shown_line(line), expected);
        }
    }
}
