//! The doctor check for a restore that is running or was interrupted.

use admin::names;

use crate::{
    collect::Collected,
    finding::{CheckResult, Fault},
};

const NEXT: &str = "wait for `miraft backup restore`; if it has ended, run it again to go on, or empty the cluster \
    with `miraft backup restore --abort`";

pub(super) fn finished(seen: &Collected) -> CheckResult {
    let groups = seen.health()?.loading();
    let fault = || Fault::error(format!("a restore has not finished in {}", names::groups(&groups)));
    Ok((!groups.is_empty())
        .then(|| fault().because("clients get LOADING errors").next(NEXT))
        .into_iter()
        .collect())
}
