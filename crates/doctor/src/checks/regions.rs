//! The doctor check for the standbys and earlier origins that a cluster remembers.

use admin::{Region, Relation, regions::RegionRow};

use crate::{
    collect::Collected,
    finding::{CheckResult, Fault},
};

/// Finds a standby that does not follow, and both sides of a promotion.
pub(super) fn in_touch(seen: &Collected) -> CheckResult {
    Ok(seen.health()?.regions(seen.state()?).filter_map(fault).collect())
}

fn fault(region: &Region) -> Option<Fault> {
    let RegionRow { text, next, .. } = RegionRow::of(region);
    let fault = match region.relation() {
        Relation::Standby if region.is_missed() => {
            Fault::warning(text).because("a disaster would lose all writes since then")
        }
        Relation::EarlierOrigin => Fault::warning(text)
            .because("it may take writes of its own while neither cluster reaches the other"),
        Relation::FencedOrigin => Fault::notice(text).because("it keeps its data, and gets no new writes"),
        Relation::Successor => Fault::error(text).because("only one of the two may take writes"),
        _ => return None,
    };
    Some(fault.next(next))
}
