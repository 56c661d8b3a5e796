//! Prints the results and the progress of a live import.

use std::{collections::BTreeSet, time::Duration};

use admin::names;
use import::live::{
    Checked, Comparison, Method, Name, Phase, SKIPPED_DATA, Status, Way,
    machine::{Dirty, Notes},
};
use serde_json::json;
use tokio::time::Instant;

use crate::{Outcome, progress::Progress};

/// The most keys that a list names, and the interval between two lines of progress.
const NAMES_MAX: usize = 50;
const LINE_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn checked(checked: &Checked, writes_per_s: u64, as_json: bool) {
    let Checked { server, masters, keys, bytes, warnings, .. } = checked;
    let is_scan = checked.method == Method::Scan;
    if as_json {
        let method = if is_scan { "scan" } else { "follow" };
        return println!(
            "{:#}",
            json!({"server": server, "masters": masters, "keys": keys, "bytes": bytes, "writes_per_s": writes_per_s, "method": method, "warnings": warnings})
        );
    }
    let of = if *masters > 1 { format!(" with {masters} masters") } else { String::new() };
    println!(
        "{server}{of} has {keys} keys and takes {writes_per_s} writes a second; the spool and each replica need up to about {}",
        names::bytes(*bytes)
    );
    if is_scan {
        println!(
            "it is copied by scanning: clients of the cluster get LOADING until the cut-over, for which its writers must stop"
        );
    }
    warnings.iter().for_each(|warning| println!("note: {warning}"));
}

/// Prints the state of an import. A problem that was `seen` at the origin takes the place of the marker's.
pub(super) fn status(status: &Status, seen: Option<&str>, as_json: bool) -> Outcome {
    let Notes { origin, copied, expected, applied, skipped, pause_ms, stray_writes, .. } = &status.notes;
    let problem = seen.or(status.problem());
    let behind = names::bytes(status.behind());
    let (phase, text) = match status.phase() {
        Phase::None => ("none", "there is no import".to_owned()),
        Phase::Loading => {
            let kept = if status.has_whole_copy() { "; it still has its earlier full copy" } else { "" };
            ("loading", format!("the cluster loads {origin}: {copied} of about {expected} keys{kept}"))
        }
        Phase::Following if problem.is_some() => {
            ("following", format!("the cluster has the data of {origin}, which may not be up to date"))
        }
        Phase::Following if status.is_scan() => (
            "following",
            format!(
                "the cluster follows {origin} by scanning; the cut-over will pause writes for about {pause_ms} ms"
            ),
        ),
        Phase::Following => {
            let master = status.notes.masters.trim_end();
            let at = if master.contains(' ') || origin.contains(master) {
                String::new()
            } else {
                format!(" at its master {master}")
            };
            ("following", format!("the cluster follows {origin}{at}, and is {behind} behind"))
        }
        Phase::Finished(way) => {
            let state = if problem.is_some() { "disturbed" } else { "open" };
            let lag = match way {
                Way::Replica => format!("; it has yet to confirm {behind}"),
                Way::Client if status.notes.dirty == Dirty::All => {
                    "; it is still getting a full copy".to_owned()
                }
                Way::Client => String::new(),
            };
            ("finished", format!("the cluster takes writes, and the way back to {origin} is {state}{lag}"))
        }
        Phase::Returned(_) => (
            "returning",
            format!(
                "the cluster has handed back to {origin}, and refuses writes until `miraft import close`"
            ),
        ),
        Phase::Returning(_) => {
            ("returning", format!("the cluster refuses writes, and has not yet handed them back to {origin}"))
        }
    };
    if as_json {
        let all = json!({
            "phase": phase, "origin": origin, "scan": status.is_scan(), "keys": status.keys, "problem": problem,
            "copied": copied, "expected": expected, "behind": status.behind(), "applied": applied, "skipped": skipped,
            "pause_ms": pause_ms, "stray_writes": stray_writes, "saved": status.saved(),
        });
        println!("{all:#}");
    } else {
        println!("{text}");
        if let Some(saved) = status.saved().filter(|saved| !problem.is_some_and(|it| it.contains(*saved))) {
            println!("note: {saved}");
        }
        if *skipped > 0 {
            println!("{skipped} keys and commands were left out, as asked");
        }
        if status.has_skipped() && status.way_back().is_some() {
            let unprotected = "the way back was opened by an earlier version, and can destroy the skipped data: repeat \
                               `miraft import cutover`, which protects it";
            println!("note: {}", if status.notes.spares { SKIPPED_DATA } else { unprotected });
        }
        if *stray_writes > 0 && problem.is_none() {
            println!(
                "note: other clients have sent the origin {stray_writes} writes: `miraft import compare` shows whether all were to skipped keys"
            );
        }
        match problem {
            Some(problem) => println!("problem: {problem}"),
            None if status.is_copied() => {
                println!("next: `miraft import compare`, and then `miraft import cutover`")
            }
            None => {}
        }
    }
    if problem.is_some() { Outcome::Findings } else { Outcome::Fine }
}

pub(super) fn comparison(
    Comparison {
        keys,
        is_complete,
        different,
        only_in_cluster,
        only_at_origin,
        unchecked,
        libraries,
        hides_libraries,
        indexes,
    }: &Comparison,
    as_json: bool,
) -> Outcome {
    let is_equal = different.is_empty() && unchecked.is_empty();
    if as_json {
        let list = |names: &BTreeSet<Name>| {
            Vec::from_iter(
                names.iter().map(|(db, key)| json!({"db": db, "key": key.escape_ascii().to_string()})),
            )
        };
        println!(
            "{:#}",
            json!({
                "keys": keys, "complete": is_complete, "different": list(different), "unchecked": list(unchecked),
                "only_in_cluster": list(only_in_cluster), "only_at_origin": list(only_at_origin),
                "different_libraries": libraries, "libraries_unchecked": hides_libraries,
                "different_indexes": indexes.definitions, "different_index_counts": indexes.counts,
            })
        );
    } else {
        let keys = keys + only_in_cluster.len() as u64;
        let on_both = &(different - only_in_cluster) - only_at_origin;
        for (names, what) in [
            (only_at_origin, "differs: only the origin has it"),
            (only_in_cluster, "differs: only the cluster has it"),
            (&on_both, "differs in its value or expiry time"),
            (unchecked, "was never at rest"),
        ] {
            names
                .iter()
                .take(NAMES_MAX)
                .for_each(|(db, key)| println!("database {db}: \"{}\" {what}", key.escape_ascii()));
        }
        let of = if *is_complete { "all" } else { "a sample of" };
        match is_equal {
            true => println!("{of} {keys} keys are equal on both sides"),
            false => println!(
                "of {of} {keys} keys, {} differ and {} could not be checked",
                different.len(),
                unchecked.len()
            ),
        }
        if *hides_libraries {
            println!(
                "note: the function libraries were not checked, because the origin refuses FUNCTION DUMP"
            );
        }
        for name in libraries {
            println!("the function library {} differs", name.escape_debug());
        }
        indexes.definitions.iter().for_each(|difference| println!("{difference}"));
        indexes.counts.iter().for_each(|difference| println!("note: {difference}"));
    }
    if different.is_empty() && libraries.is_empty() && indexes.definitions.is_empty() {
        Outcome::Fine
    } else {
        Outcome::Findings
    }
}

/// Prints the step that makes two different sides equal.
pub(super) fn remedy(status: &Status) {
    if status.is_unfinished() {
        println!("next: if the origin is right, copy it anew by repeating the import with --replace");
    } else if status.way_back().is_some() {
        println!("next: if the cluster is right, fill the origin anew with `miraft import back --replace`");
    }
}

/// Estimates the time that is left, from the change of the remaining work between two lines.
#[derive(Default)]
pub(super) struct Meter(Option<(Instant, bool, u64)>);

impl Meter {
    pub fn show(&mut self, status: &Status, progress: &mut Progress) {
        let is_copied = status.is_copied();
        let copied = status.notes.copied;
        let expected = status.notes.expected;
        let left = if is_copied { status.behind() } else { expected.saturating_sub(copied) };
        if self.0.is_some_and(|(at, ..)| at.elapsed() < LINE_INTERVAL) {
            return;
        }
        let earlier = self
            .0
            .replace((Instant::now(), is_copied, left))
            .filter(|&(_, was_copied, _)| was_copied == is_copied);
        let seconds = earlier.and_then(|(at, _, before)| {
            (left * at.elapsed().as_millis() as u64 / 1000).checked_div(before.saturating_sub(left))
        });
        let time = seconds.map_or_else(String::new, |seconds| {
            if seconds < 120 { format!(", {seconds} s left") } else { format!(", {} min left", seconds / 60) }
        });
        let work = if is_copied && left == 0 {
            // The proxy counts only the commands that it has received.
            "catching up".to_owned()
        } else if is_copied {
            format!("catching up, {} behind", names::bytes(left))
        } else {
            format!("copying, {copied} of about {expected} keys")
        };
        progress.show(copied as usize, expected.max(copied) as usize, &(work + &time));
    }
}
