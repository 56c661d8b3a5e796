//! The results of doctor checks.

use serde::Serialize;

/// The severity of a doctor finding, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Ok,
    /// The cluster works as configured, but the configuration deserves a second look.
    Notice,
    /// The check could not run, because the data it needs is unavailable.
    Unknown,
    /// The cluster works, but with reduced redundancy or at risk of failing soon.
    Warning,
    /// Part of the cluster does not work.
    Error,
}

impl Severity {
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// One line of the doctor's report: a problem, or a check that passed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The stable name of the check that produced the finding.
    pub check: &'static str,
    pub severity: Severity,
    pub what: String,
    /// The consequence of the problem; empty if the check passed.
    pub why: String,
    /// The recommended action, as a command where possible; empty if the check passed.
    pub next: String,
}

/// A problem that a check has found, before it is labelled with the check's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fault {
    pub severity: Severity,
    pub what: String,
    pub why: String,
    pub next: String,
}

impl Fault {
    pub fn error(what: impl Into<String>) -> Self {
        Self { severity: Severity::Error, what: what.into(), why: String::new(), next: String::new() }
    }

    pub fn warning(what: impl Into<String>) -> Self {
        Self { severity: Severity::Warning, ..Self::error(what) }
    }

    pub fn notice(what: impl Into<String>) -> Self {
        Self { severity: Severity::Notice, ..Self::error(what) }
    }

    /// Returns the finding for a part of a check that could not be made.
    pub fn unknown(what: impl Into<String>) -> Self {
        Self { severity: Severity::Unknown, ..Self::error(what) }
    }

    pub fn because(self, why: impl Into<String>) -> Self {
        Self { why: why.into(), ..self }
    }

    pub fn next(self, next: impl Into<String>) -> Self {
        Self { next: next.into(), ..self }
    }
}

/// The reason why a check could not run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Unknown(pub &'static str);

/// The result of a check: the problems found (none if it passed), or why it could not run.
pub(crate) type CheckResult = Result<Vec<Fault>, Unknown>;

impl Finding {
    /// Converts a check's result into findings. A check that passed yields one finding with the text `title`.
    pub(super) fn all(check: &'static str, title: &str, result: CheckResult) -> Vec<Self> {
        let good =
            |severity, what: String| Self { check, severity, what, why: String::new(), next: String::new() };
        match result {
            Err(Unknown(why)) => vec![good(Severity::Unknown, format!("{title}: not checked, {why}"))],
            Ok(faults) if faults.is_empty() => vec![good(Severity::Ok, title.to_owned())],
            Ok(faults) => faults.into_iter().map(|fault| Self::of(check, fault)).collect(),
        }
    }

    fn of(check: &'static str, fault: Fault) -> Self {
        let Fault { severity, what, why, next } = fault;
        Self { check, severity, what, why, next }
    }
}
