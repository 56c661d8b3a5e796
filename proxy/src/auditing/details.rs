//! Chooses the arguments of a command that its record shows. An argument is left out unless it is known to be no secret,
//! value or code.

use audit::text_of;
use commands::{Id, Spec};
use prost::Message as _;
use proto::{
    Parting,
    v1::{ImportPhase, MarkerRequest, marker_request::Step},
};

use crate::{
    settings::Settings,
    stats::redact::{REDACTED, has_login, is_secret_parameter},
};

/// The most arguments that a record shows.
const WORDS_MAX: usize = 32;
/// The rules of ACL SETUSER that are plain words.
const PLAIN_RULES: &str = "on off nopass resetpass reset allkeys resetkeys allchannels resetchannels allcommands nocommands \
                           alldbs resetdbs clearselectors sanitize-payload skip-sanitize-payload";

fn is_any(word: &[u8], words: &str) -> bool {
    words.split(' ').any(|known| word.eq_ignore_ascii_case(known.as_bytes()))
}

fn joined<'a>(mut words: impl Iterator<Item = &'a [u8]>) -> String {
    let text = |word: &[u8]| text_of(if has_login(word) { REDACTED } else { word });
    let mut shown = Vec::from_iter(words.by_ref().take(WORDS_MAX).map(text));
    if let more @ 1.. = words.count() {
        shown.push(format!("({more} more)"));
    }
    shown.join(" ")
}

/// Returns the chosen keys among those of a write, or `None` if there is none.
pub fn of_write<'a>(settings: &Settings, keys: impl Iterator<Item = &'a [u8]>) -> Option<String> {
    let keys = settings.audited_keys.among(keys);
    (!keys.is_empty()).then(|| joined(keys.into_iter()))
}

/// Returns the details of an administrative command, or `None` if this form of it only reads.
pub fn of_administrative(settings: &Settings, spec: &Spec, args: &[&[u8]]) -> Option<String> {
    let args = args.get(usize::from(spec.name() != spec.full_name)..).unwrap_or_default();
    let first = args.first().copied().unwrap_or_default();
    let words = args.iter().copied();
    Some(match spec.id {
        Id::AclLog if !is_any(first, "RESET") => return None,
        Id::MiraftChanges if is_any(first, "CURSOR") => return None,
        Id::ClusterMetaraft | Id::ClusterMigration if is_any(first, "STATUS MEMBERS HELP") => return None,
        Id::MiraftImport => return of_import(args),
        Id::AclSetuser => {
            let is_plain = |rule: &[u8]| {
                let is_pattern = rule.first().is_some_and(|start| b"+-~%&".contains(start));
                is_pattern && !rule.contains(&b' ') || is_any(rule, PLAIN_RULES)
            };
            // The name may be missing before a password or its hash, or be quoted together with the rules.
            let is_name = first.first().is_none_or(|start| !b"><#!".contains(start));
            let names = usize::from(is_name && !first.iter().any(u8::is_ascii_whitespace));
            joined(
                words
                    .enumerate()
                    .map(|(at, word)| if at < names || is_plain(word) { word } else { REDACTED }),
            )
        }
        Id::ConfigSet => joined(args.chunks(2).flat_map(|pair| {
            let name = String::from_utf8_lossy(pair[0]).to_lowercase();
            match pair {
                _ if !settings.has_parameter(&name) => [REDACTED, REDACTED],
                [word, value] if !is_secret_parameter(&name) => [*word, *value],
                _ => [pair[0], REDACTED],
            }
        })),
        Id::FunctionLoad | Id::FunctionRestore => {
            joined(words.filter(|word| is_any(word, "REPLACE APPEND FLUSH")))
        }
        Id::FtCreate | Id::FtCreateifnx | Id::FtAlter | Id::FtAlterifnx | Id::Debug => joined(words.take(1)),
        Id::ModuleLoad | Id::ModuleLoadex => joined(words.take(1)),
        Id::Migrate => joined(words.take(2).chain(spec.key_positions(args).map(|at| args[at]))),
        _ => joined(words),
    })
}

fn phase_in_words(phase: ImportPhase) -> &'static str {
    match phase {
        ImportPhase::NoImport => "no import",
        ImportPhase::ImportLoading => "loading",
        ImportPhase::ImportFollowing => "following",
        ImportPhase::ImportFinished => "finished",
        ImportPhase::ImportReturning => "returning",
    }
}

/// Returns the details of a step of an import that begins or ends something.
fn of_import(args: &[&[u8]]) -> Option<String> {
    match args {
        [word, request, command] if is_any(word, "MARK") => {
            let decoded = MarkerRequest::decode(*request).ok()?;
            match (&decoded.step, *command) {
                (Some(Step::Claim(_)), b"switch") => return Some(audit::SWITCHED_AWAY.to_owned()),
                (Some(Step::Change(_)), b"promote") => return Some(audit::PROMOTED.to_owned()),
                (Some(Step::Change(_)), b"switch") if decoded.parting() == Parting::Switched => {
                    return Some(audit::SWITCHED_HERE.to_owned());
                }
                _ => {}
            }
            let step = of_import(&[word, request]).unwrap_or_else(|| "claim".to_owned());
            let is_known = is_any(command, "follow switch promote forget");
            Some(if is_known { format!("{step}, for miraft standby {}", text_of(command)) } else { step })
        }
        [word, request] if is_any(word, "MARK") => match MarkerRequest::decode(*request).ok()?.step? {
            Step::Begin(_) => Some("begin".to_owned()),
            Step::Fence(_) => Some("fence".to_owned()),
            Step::Change(change) => {
                Some(format!("from {} to {}", phase_in_words(change.from()), phase_in_words(change.to())))
            }
            Step::Region(_) => Some("forget another cluster".to_owned()),
            Step::Claim(_) | Step::Advance(_) => None,
        },
        [word, ..] => is_any(word, "START APPLY LOAD USERS").then(|| text_of(word)),
        [] => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Options;

    #[test]
    fn no_secret_value_or_code_is_shown() {
        let settings = Settings::new(&Options::default());
        for (line, expected) in [
            (
                "ACL SETUSER bob on >hush #hush hush ~k:* +get",
                Some("bob on (redacted) (redacted) (redacted) ~k:* +get"),
            ),
            ("ACL SETUSER >hush on", Some("(redacted) on")),
            ("ACL SETUSER bob\ton\t>hush", Some("(redacted)")),
            ("REPLICAOF redis://hush@host 1", Some("(redacted) 1")),
            ("CONFIG SET timeout 5 RequirePass hush", Some("timeout 5 RequirePass (redacted)")),
            ("CONFIG SET requirepas hush", Some("(redacted) (redacted)")),
            ("CONFIG SET requirepass two hush", Some("requirepass (redacted) (redacted) (redacted)")),
            ("FUNCTION LOAD REPLACE hush", Some("REPLACE")),
            ("MIGRATE host 1 key 0 9 AUTH hush", Some("host 1 key")),
            ("MIRAFT.IMPORT START hush", Some("START")),
            ("FLUSHALL ASYNC", Some("ASYNC")),
            ("ACL LOG RESET", Some("RESET")),
            ("ACL LOG 5", None),
        ] {
            let argv = Vec::from_iter(line.split(' ').map(str::as_bytes));
            let spec = commands::named(&argv).unwrap();
            assert_eq!(of_administrative(&settings, spec, &argv[1..]).as_deref(), expected, "{line}");
        }
    }
}
