//! Counts the doctor's findings for the metrics of meta's leader.

use std::{sync::Arc, time::Duration};

use admin::Admin;
use daemon::{console::FindingCounts, env::Env, meta_client::MetaClient};
use doctor::{Checkup, Severity};

/// The time limit of each call that the doctor makes.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The age at which a scrape has the doctor examine the cluster again, and that at which its findings are left out.
const CHECKUP_EVERY: Duration = Duration::from_secs(60);
const CHECKUP_AGE_MAX: Duration = Duration::from_secs(600);

pub fn counts(env: &Env, meta: &MetaClient) -> FindingCounts {
    let checkup = Checkup::new(Arc::new(Admin::with_client(env.clone(), meta.clone(), CALL_TIMEOUT)));
    Box::new(move || {
        let (_, report) = checkup
            .report(CHECKUP_EVERY, &doctor::ProxyAccess::default())
            .filter(|(age, _)| *age < CHECKUP_AGE_MAX)?;
        Some(vec![
            (Severity::Error.name(), report.errors),
            (Severity::Warning.name(), report.warnings),
            (Severity::Notice.name(), report.notices),
        ])
    })
}
