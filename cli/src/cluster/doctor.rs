//! `miraft cluster doctor`: prints the cluster's problems, their consequences, and how to fix them.

use admin::names;
use doctor::{Finding, ProxyAccess, Report, Scope, Severity};

use super::{Outcome, Target};
use crate::{login::read_password, styles};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Password for connecting to the proxies [default: `requirepass` of the server's file].
    #[arg(long, env = "REDISCLI_AUTH", hide_env_values = true)]
    auth: Option<String>,
    /// File that holds that password. It overrides --auth.
    #[arg(long = "password-file", value_name = "FILE", value_parser = read_password)]
    password_from_file: Option<String>,
    /// Add what the cluster lacks for production: passwords, TLS, backups, metrics, zones and Sentinel.
    #[arg(long)]
    production: bool,
    #[command(flatten)]
    pub target: Target,
}

impl Args {
    pub(crate) async fn examine(&self, admin: &admin::Admin) -> Result<Report, doctor::Denied> {
        let Self { auth, password_from_file, production, target } = self;
        let access = ProxyAccess {
            user: None,
            password: password_from_file.clone().or(auth.clone()).or_else(|| target.server_file().password()),
            tls: target.connector(),
            known_addresses: target.proxies(),
        };
        doctor::examine(admin, &access, if *production { Scope::Production } else { Scope::Health }).await
    }
}

pub(super) async fn run(args: Args) -> anyhow::Result<Outcome> {
    let report = args.examine(&super::admin(&args.target)?).await?;
    super::print(&args.target, &report, || text(&report))?;
    // A list with an item that could not be checked is not passed.
    let is_unproven = |it: &Finding| it.severity == Severity::Unknown && it.check.starts_with("production-");
    Ok(if report.healthy && !report.findings.iter().any(is_unproven) {
        Outcome::Fine
    } else {
        Outcome::Findings
    })
}

fn text(report: &Report) -> String {
    // The checks that an error has prevented are only counted.
    let is_shown =
        |it: &&Finding| it.severity != Severity::Unknown || report.errors == 0 || !it.next.is_empty();
    let findings: String = report.findings.iter().filter(is_shown).map(finding_text).collect();
    format!("{findings}\n{}\n", sum(report))
}

/// Returns the last line, which says "no problems found" only if every check was made and passed.
fn sum(report: &Report) -> String {
    if report.findings.iter().all(|finding| finding.severity == Severity::Ok) {
        return styles::GOOD.apply_to("no problems found").to_string();
    }
    let mut sum =
        format!("{}, {}", names::count(report.errors, "error"), names::count(report.warnings, "warning"));
    if report.notices > 0 {
        sum += &format!(", {}", names::count(report.notices, "notice"));
    }
    if report.unchecked > 0 {
        sum += &format!("; {} could not be made", names::count(report.unchecked, "check"));
    }
    sum
}

fn finding_text(finding: &Finding) -> String {
    let (style, word) = match finding.severity {
        Severity::Ok => (styles::GOOD, "ok"),
        Severity::Notice => (styles::WARNING, "notice"),
        Severity::Unknown => (styles::FAINT, "?"),
        Severity::Warning => (styles::WARNING, "warning"),
        Severity::Error => (styles::BAD, "ERROR"),
    };
    let mut text = format!("{}  {}\n", style.apply_to(format!("{word:<7}")), finding.what);
    for (label, line) in [("why", &finding.why), ("next", &finding.next)] {
        if !line.is_empty() {
            text += &format!("{:9}{} {line}\n", "", styles::FAINT.apply_to(format!("{label}:")));
        }
    }
    text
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
            assert_eq!((report.healthy, super::sum(&report).as_str()), (true, sum));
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
        let text = text(&report);
        assert!(text.starts_with("ERROR    first\n         next: do this\n"), "{text}");
        assert!(text.ends_with("\n2 errors, 1 warning\n"), "{text}");
    }
}
