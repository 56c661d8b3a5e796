//! `miraft cluster doctor`: reports the cluster's problems, their consequences, and how to fix them.
//!
//! It first collects data from meta's leader, each meta node, the proxies and the storage nodes. Each check
//! is then a pure function of that data. A check whose data is missing reports "unknown", never "ok".

mod checks;
mod collect;
mod finding;
mod nodes_text;
mod probe;

use serde::Serialize;

use self::{
    collect::Collected,
    finding::{Finding, Severity},
};
use super::{Outcome, Target, names};
use crate::paint::{Paint, Tone};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Password for connecting to the proxies.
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
    /// All findings, the most severe first.
    findings: Vec<Finding>,
}

pub(super) async fn run(args: Args) -> anyhow::Result<Outcome> {
    let admin = super::admin(&args.target)?;
    let (denial, collected) =
        tokio::join!(admin.denial(), Collected::ask(&admin, &args.target, args.auth.as_deref()));
    // Without this, a refusal would be reported as the loss of meta.
    if let (Some((address, reason)), None) = (denial, collected.members()) {
        anyhow::bail!("cannot ask the meta node at {address}: {reason}");
    }
    let report = Report::of(checks::run(&collected));
    super::print(&args.target, &report, |paint| report.text(paint))?;
    Ok(if report.healthy { Outcome::Fine } else { Outcome::Findings })
}

impl Report {
    fn of(mut findings: Vec<Finding>) -> Self {
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
        let count = |severity| findings.iter().filter(|finding| finding.severity == severity).count();
        let (errors, warnings) = (count(Severity::Error), count(Severity::Warning));
        Self { healthy: errors + warnings == 0, errors, warnings, findings }
    }

    fn text(&self, paint: Paint) -> String {
        let findings: String = self.findings.iter().map(|finding| finding.text(paint)).collect();
        let sum = match self.healthy {
            true => paint.apply(Tone::Good, "no problems found"),
            false => {
                format!("{}, {}", names::count(self.errors, "error"), names::count(self.warnings, "warning"))
            }
        };
        format!("{findings}\n{sum}\n")
    }
}

impl Finding {
    fn text(&self, paint: Paint) -> String {
        let (tone, word) = match self.severity {
            Severity::Ok => (Tone::Good, "ok"),
            Severity::Notice => (Tone::Warning, "notice"),
            Severity::Unknown => (Tone::Faint, "?"),
            Severity::Warning => (Tone::Warning, "warning"),
            Severity::Error => (Tone::Bad, "ERROR"),
        };
        let mut text = format!("{}  {}\n", paint.apply(tone, &format!("{word:<7}")), self.what);
        for (label, line) in [("why", &self.why), ("next", &self.next)] {
            if !line.is_empty() {
                text += &format!("{:9}{} {line}\n", "", paint.apply(Tone::Faint, &format!("{label}:")));
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_comes_first_and_checks_keep_their_order() {
        let finding = |what: &str, severity| Finding {
            check: "c",
            severity,
            what: what.to_owned(),
            why: String::new(),
            next: "do this".to_owned(),
        };
        let report = Report::of(vec![
            finding("fine", Severity::Ok),
            finding("first", Severity::Error),
            finding("doubtful", Severity::Warning),
            finding("second", Severity::Error),
        ]);
        let order: Vec<&str> = report.findings.iter().map(|finding| finding.what.as_str()).collect();
        assert_eq!(order, ["first", "second", "doubtful", "fine"]);
        assert!(!report.healthy);
        let text = report.text(Paint::OFF);
        assert!(text.starts_with("ERROR    first\n         next: do this\n"), "{text}");
        assert!(text.ends_with("\n2 errors, 1 warning\n"), "{text}");
    }
}
