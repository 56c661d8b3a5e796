//! `miraft cluster doctor`: reports the cluster's problems, their consequences, and how to fix them.
//!
//! It first collects data from meta's leader, each meta node, the proxies and the storage nodes. Each check
//! is then a pure function of that data. A check whose data is missing reports "unknown", never "ok".

mod checks;
mod collect;
mod finding;
mod nodes_text;
mod probe;
pub(super) mod processes;

use std::collections::BTreeSet;

use serde::Serialize;

use self::{
    collect::Collected,
    finding::{Finding, Severity},
};
use super::{Outcome, Target, names};
use crate::styles;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Password for connecting to the proxies [default: `requirepass` of the server's file].
    #[arg(long, env = "REDISCLI_AUTH", hide_env_values = true)]
    auth: Option<String>,
    #[command(flatten)]
    target: Target,
}

/// The doctor's report, as `--json` prints it.
#[derive(Debug, Serialize)]
struct Report {
    /// True if there are neither errors nor warnings.
    healthy: bool,
    errors: usize,
    warnings: usize,
    notices: usize,
    /// The number of checks that could not be made, or only in part.
    unchecked: usize,
    /// All findings, the most severe first.
    findings: Vec<Finding>,
}

pub(super) async fn run(args: Args) -> anyhow::Result<Outcome> {
    let admin = super::admin(&args.target)?;
    let password = args.auth.or_else(|| args.target.server_file().password());
    let (denial, collected) =
        tokio::join!(admin.denial(), Collected::ask(&admin, &args.target, password.as_deref()));
    // Without this, a refusal would be reported as the loss of meta.
    if let (Some((address, reason)), None) = (denial, collected.members()) {
        anyhow::bail!("cannot ask the meta node at {address}: {reason}");
    }
    let report = Report::of(checks::run(&collected));
    super::print(&args.target, &report, || report.text())?;
    Ok(if report.healthy { Outcome::Fine } else { Outcome::Findings })
}

impl Report {
    fn of(mut findings: Vec<Finding>) -> Self {
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
        let count = |severity| findings.iter().filter(|finding| finding.severity == severity).count();
        let (errors, warnings) = (count(Severity::Error), count(Severity::Warning));
        let unknown = findings.iter().filter(|finding| finding.severity == Severity::Unknown);
        let unchecked = unknown.map(|finding| finding.check).collect::<BTreeSet<_>>().len();
        let notices = count(Severity::Notice);
        Self { healthy: errors + warnings == 0, errors, warnings, notices, unchecked, findings }
    }

    fn text(&self) -> String {
        let findings: String = self.findings.iter().map(|finding| finding.text()).collect();
        format!("{findings}\n{}\n", self.sum())
    }

    /// Returns the last line, which says "no problems found" only if every check was made and passed.
    fn sum(&self) -> String {
        if self.findings.iter().all(|finding| finding.severity == Severity::Ok) {
            return styles::GOOD.apply_to("no problems found").to_string();
        }
        let mut sum =
            format!("{}, {}", names::count(self.errors, "error"), names::count(self.warnings, "warning"));
        if self.notices > 0 {
            sum += &format!(", {}", names::count(self.notices, "notice"));
        }
        if self.unchecked > 0 {
            sum += &format!("; {} could not be made", names::count(self.unchecked, "check"));
        }
        sum
    }
}

impl Finding {
    fn text(&self) -> String {
        let (style, word) = match self.severity {
            Severity::Ok => (styles::GOOD, "ok"),
            Severity::Notice => (styles::WARNING, "notice"),
            Severity::Unknown => (styles::FAINT, "?"),
            Severity::Warning => (styles::WARNING, "warning"),
            Severity::Error => (styles::BAD, "ERROR"),
        };
        let mut text = format!("{}  {}\n", style.apply_to(format!("{word:<7}")), self.what);
        for (label, line) in [("why", &self.why), ("next", &self.next)] {
            if !line.is_empty() {
                text += &format!("{:9}{} {line}\n", "", styles::FAINT.apply_to(format!("{label}:")));
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finding(what: &str, severity: Severity) -> Finding {
        Finding {
            check: "c",
            severity,
            what: what.to_owned(),
            why: String::new(),
            next: "do this".to_owned(),
        }
    }

    #[test]
    fn notices_and_unmade_checks_are_no_failure_and_no_all_clear() {
        console::set_colors_enabled(false);
        for (severity, sum) in [
            (Severity::Ok, "no problems found"),
            (Severity::Notice, "0 errors, 0 warnings, 1 notice"),
            (Severity::Unknown, "0 errors, 0 warnings; 1 check could not be made"),
        ] {
            let report = Report::of(vec![finding("fine", Severity::Ok), finding("other", severity)]);
            assert_eq!((report.healthy, report.sum().as_str()), (true, sum));
        }
    }

    #[test]
    fn the_worst_comes_first_and_checks_keep_their_order() {
        console::set_colors_enabled(false);
        let report = Report::of(vec![
            finding("fine", Severity::Ok),
            finding("first", Severity::Error),
            finding("doubtful", Severity::Warning),
            finding("second", Severity::Error),
        ]);
        let order: Vec<&str> = report.findings.iter().map(|finding| finding.what.as_str()).collect();
        assert_eq!(order, ["first", "second", "doubtful", "fine"]);
        assert!(!report.healthy);
        let text = report.text();
        assert!(text.starts_with("ERROR    first\n         next: do this\n"), "{text}");
        assert!(text.ends_with("\n2 errors, 1 warning\n"), "{text}");
    }
}
