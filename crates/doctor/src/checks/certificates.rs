//! The doctor check for certificates and authorities that have expired, or will soon.

use std::{collections::BTreeMap, path::Path};

use admin::{names, processes};
use daemon::tls::date;

use crate::{
    collect::Collected,
    finding::{CheckResult, Fault},
};

/// The time before its expiry from which a certificate is reported, in seconds. The alert rules use the same.
const AHEAD_S: u64 = 30 * 86_400;

pub(super) fn valid(seen: &Collected) -> CheckResult {
    let processes = processes::all(&seen.metas, seen.state().ok(), seen.health.as_ref());
    let named = processes.iter().map(|process| (format!("{} {}", process.role, process.name), process));
    let known = named.clone().filter_map(|(name, process)| Some((name, process.info?)));
    let now_s = seen.now_ms / 1000;
    let mut users: BTreeMap<(u64, bool, &Path), Vec<String>> = BTreeMap::new();
    for (name, info) in known.chain([("this command".to_owned(), &seen.own)]) {
        for it in info.certificates.iter().filter(|it| it.not_after_s <= now_s + AHEAD_S) {
            users.entry((it.not_after_s, it.is_authority, it.file.as_path())).or_default().push(name.clone());
        }
    }
    let mut faults: Vec<Fault> =
        users.into_iter().map(|(file, users)| expiring(file, users, now_s)).collect();
    let silent = names::list(named.filter(|(_, it)| it.is_up && it.info.is_none()).map(|(name, _)| name));
    if !silent.is_empty() {
        let fault = Fault::unknown(format!("the certificates of {silent} were not checked"));
        faults.push(fault.because("that needs Miraft 0.2.0 or newer, there and on meta's leader"));
    }
    match seen.health() {
        Err(unknown) if faults.is_empty() => Err(unknown),
        _ => Ok(faults),
    }
}

fn expiring(
    (not_after_s, is_authority, file): (u64, bool, &Path),
    mut users: Vec<String>,
    now_s: u64,
) -> Fault {
    users.dedup();
    let (kind, next) = match is_authority {
        true => ("an authority", "move to a new authority, as docs/operating/security.md describes"),
        false => ("the certificate", "replace the file (miraft certs --renew); no restart is needed"),
    };
    let named = format!("{kind} in {} of {}", file.display(), names::list(users));
    let fault = match not_after_s < now_s {
        // A file of authorities may keep a former one that no certificate needs any more.
        true if is_authority => Fault::warning(format!("{named} expired at {}", date(not_after_s))),
        true => Fault::error(format!("{named} expired at {}", date(not_after_s))),
        false => Fault::warning(format!("{named} expires at {}", date(not_after_s))),
    };
    fault.because("after that time, new connections that depend on it are refused").next(next)
}

#[cfg(test)]
mod tests {
    use daemon::tls::Expiry;

    use super::*;
    use crate::{checks::sample, finding::Severity};

    #[test]
    fn certificates_are_reported_from_thirty_days_before_their_end() {
        let now_s = 100 * AHEAD_S;
        let severities = |not_after_s| {
            let mut seen = Collected { now_ms: now_s * 1000, ..sample::healthy() };
            let expiry = Expiry { file: "node.crt".into(), is_authority: false, not_after_s };
            for id in [1, 2] {
                sample::store(&mut seen, id).process.as_mut().unwrap().certificates = vec![expiry.clone()];
            }
            valid(&seen).unwrap().into_iter().map(|fault| fault.severity).collect::<Vec<_>>()
        };
        assert_eq!(severities(now_s + AHEAD_S + 1), []);
        assert_eq!(severities(now_s + AHEAD_S), [Severity::Warning]);
        assert_eq!(severities(now_s - 1), [Severity::Error]);
    }

    #[test]
    fn an_earlier_build_is_not_taken_for_checked() {
        let mut seen = sample::healthy();
        sample::store(&mut seen, 2).process = None;
        assert_eq!(valid(&seen).unwrap()[0].what, "the certificates of storage storage-2 were not checked");
    }
}
