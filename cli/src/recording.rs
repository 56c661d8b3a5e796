//! Records the commands of this program that change a cluster in its audit trail, with the name of the operating system's user.

use audit::{Class, Record, Via};
use clap::{ArgMatches, Args as _, FromArgMatches as _, parser::ValueSource};
use daemon::{config::may_have_login, env::Env, process};

use crate::{Outcome, cluster, target::Target};

/// The beginnings of the commands that change a cluster or its backups.
const CHANGING: &str = "cluster setup, cluster verify, cluster erase, cluster reset-password, cluster grow, cluster shrink, cluster split, \
    cluster merge, cluster move, cluster moves cancel, cluster retire, cluster storage, cluster drain, cluster remove, \
    cluster namespaces add, cluster namespaces remove, cluster metaraft add-learner, cluster metaraft promote, \
    cluster metaraft remove, backup now, backup delete, backup restore, clients kill, clients pause, clients unpause";
/// The commands that only show something unless they get an argument of their own.
const CHANGING_WITH_ARGUMENTS: &str = "cluster announce, cluster leaders, cluster settings, backup policy";
/// The commands that also get a record before they begin, because meta sees little of them.
const LONG: &str = "backup delete, backup restore, cluster erase";
/// The parts of the names of arguments whose values are not recorded.
const SECRET: [&str; 3] = ["pass", "secret", "token"];

fn is_among(action: &str, list: &str) -> bool {
    list.split(", ").any(|known| format!("{action} ").starts_with(&format!("{known} ")))
}

/// Returns the record of a command of this program.
pub(crate) fn record_of(action: &str, details: String) -> Record {
    let user = ["SUDO_USER", "USER", "LOGNAME"].into_iter().find_map(|name| std::env::var(name).ok());
    Record {
        user: user.unwrap_or_else(|| format!("uid {}", process::user_id())),
        details,
        ..Record::new(Env::real().clock.now_ms(), Class::Admin, Via::CommandLine, format!("miraft {action}"))
    }
}

/// A command line that gets a record.
pub(crate) struct Recording {
    target: Target,
    record: Record,
}

impl Recording {
    /// Returns the recording of a command line, if it changes a cluster.
    pub fn of(command: &clap::Command, matches: &ArgMatches) -> Option<Self> {
        let mut command = command;
        let mut matches = matches;
        let mut path = Vec::new();
        let mut target = None;
        while let Some((name, next)) = matches.subcommand() {
            (command, matches) = (command.find_subcommand(name)?, next);
            path.push(command.get_name());
            if command.get_arguments().any(|argument| argument.get_id() == "timeout_s") {
                target = Some(matches);
            }
        }
        let action = path.join(" ");
        let words = own_words(command, matches);
        let is_changing =
            is_among(&action, CHANGING) || is_among(&action, CHANGING_WITH_ARGUMENTS) && !words.is_empty();
        if !is_changing || words.iter().any(|word| word == "--dry-run") {
            return None;
        }
        let record = record_of(&action, words.join(" "));
        let recording = Self { target: Target::from_arg_matches(target?).ok()?, record };
        if is_among(&action, LONG) {
            let _ = recording.store(Record { outcome: audit::Outcome::Begun, ..recording.record.clone() });
        }
        Some(recording)
    }

    /// Stores the record. A command that has failed may have done so because no meta node answers, so it says nothing of that.
    pub fn end(self, result: &anyhow::Result<Outcome>) {
        let is_fine = matches!(result, Ok(Outcome::Fine));
        let outcome = if is_fine { audit::Outcome::Ok } else { audit::Outcome::Failed };
        if let Some(cause) = self.store(Record { outcome, ..self.record.clone() }).filter(|_| is_fine) {
            eprintln!("note: the audit trail has no record of this command: {cause}");
        }
    }

    /// Returns the reason why a cluster has not stored the record.
    fn store(&self, record: Record) -> Option<String> {
        let stored = process::block_on(async {
            let admin = cluster::admin(&self.target).ok()?;
            audit::append(&admin.env, admin.client(), record).await.err()
        });
        stored.ok().flatten()
    }
}

/// Returns the arguments that were typed, without those that only name the cluster, and without secrets.
fn own_words(command: &clap::Command, matches: &ArgMatches) -> Vec<String> {
    let of_target = Target::augment_args(clap::Command::new(""));
    let mut words = Vec::new();
    for argument in command.get_arguments() {
        let id = argument.get_id().as_str();
        if of_target.get_arguments().any(|known| known.get_id() == id)
            || matches.value_source(id) != Some(ValueSource::CommandLine)
        {
            continue;
        }
        words.extend(argument.get_long().map(|long| format!("--{long}")));
        for value in
            matches.get_raw(id).into_iter().flatten().filter(|_| argument.get_action().takes_values())
        {
            let value = value.to_string_lossy();
            let is_secret = SECRET.iter().any(|part| id.contains(part)) || may_have_login(&value);
            words.push(if is_secret { "(redacted)".to_owned() } else { value.into_owned() });
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_listed_command_exists() {
        for listed in [CHANGING, CHANGING_WITH_ARGUMENTS, LONG].iter().flat_map(|list| list.split(", ")) {
            let all = crate::command();
            assert!(
                listed.split(' ').try_fold(&all, |command, name| command.find_subcommand(name)).is_some(),
                "{listed}"
            );
        }
    }

    #[test]
    fn only_changes_are_recorded_and_without_secrets() {
        for (line, expected) in [
            (
                "cluster grow --groups 3 --cluster-secret hush --meta a:1",
                Some("miraft cluster grow --groups 3"),
            ),
            ("cluster grow --dry-run", None),
            ("cluster settings --json", None),
            ("cluster moves", None),
            ("cluster moves cancel 7", Some("miraft cluster moves cancel 7")),
            ("cluster ns remove a:*", Some("miraft cluster namespaces remove a:*")),
            ("status", None),
        ] {
            let matches = crate::command().get_matches_from(["miraft"].into_iter().chain(line.split(' ')));
            let recorded = Recording::of(&crate::command(), &matches)
                .map(|it| format!("{} {}", it.record.action, it.record.details));
            assert_eq!(recorded.as_deref(), expected, "{line}");
        }
    }
}
