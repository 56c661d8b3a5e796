//! The doctor checks for damaged files, and for the comparison of replicas.

use admin::{
    integrity::{self, Verdict},
    names,
};

use crate::{
    collect::Collected,
    finding::{CheckResult, Fault},
};

/// The number of checks in a row that may stay incomplete, as they do when a node restarts.
const UNVERIFIED_MAX: u64 = 2;
const FORGETFUL_VOTER: &str =
    "its leader was elected by a node that had forgotten them, such as one that was started from a snapshot";

pub(super) fn damage(seen: &Collected) -> CheckResult {
    let snapshot = seen.snapshot()?;
    let health = seen.health()?;
    let mut faults = Vec::new();
    let state = &snapshot.state;
    let integrity = &snapshot.state.integrity;
    for (store, damage) in &health.damage {
        if damage.reason == topology::integrity::HAS_LOST_WRITES {
            let store = names::store(state, *store);
            faults.push(
                Fault::error(format!("group {} has lost acknowledged writes, which only {store} still has", damage.group))
                    .because(FORGETFUL_VOTER)
                    .next(format!(
                        "stop {store}, move its data directory away, and start it; `miraft recover` opens that directory on a \
                         machine that cannot reach the cluster"
                    )),
            );
            continue;
        }
        let part = if damage.group == 0 {
            "the log".to_owned()
        } else {
            format!("the replica of group {}", damage.group)
        };
        let mut groups = state
            .groups
            .iter()
            .filter(|(id, it)| id.0 == damage.group || damage.group == 0 && it.is_on(*store));
        let next = if groups.clone().any(|(_, group)| group.replicas.len() == 1) {
            "there is no other replica: save what can be read, and fill a new cluster with `miraft backup restore`"
        } else if groups.all(|(id, _)| snapshot.leaders.get(id).is_some_and(|leader| leader != store)) {
            "wait until it is rebuilt from the other replicas, and check this disk"
        } else {
            "nothing is deleted: start the other replicas; if most are damaged, run `miraft recover` on a healthy one, or \
             `miraft backup restore` into a new cluster"
        };
        faults.push(
            Fault::error(format!("{part} on {} is damaged", names::store(state, *store)))
                .because(&damage.reason)
                .next(next),
        );
    }
    for reply in &seen.metas {
        faults.extend(reply.answer.iter().filter(|view| !view.damage.is_empty()).map(|view| {
            let fault =
                Fault::error(format!("the meta node at {} is damaged", reply.address)).because(&view.damage);
            fault.next("make a backup now; after a restart, move its directory away and run `miraft recover`")
        }));
        faults.extend(reply.answer.iter().filter(|view| !view.lost_changes.is_empty()).map(|view| {
            Fault::error(format!(
                "meta has lost acknowledged changes, which only the node at {} still has",
                reply.address
            ))
            .because(FORGETFUL_VOTER)
            .next(format!(
                "repeat the last changes of users, settings and functions, and then delete {} there",
                view.lost_changes
            ))
        }));
    }
    for repair in integrity.repairs.iter().filter(|repair| repair.check >= integrity.passed.number) {
        let what = format!(
            "a damaged replica of group {} on {} was replaced",
            repair.group,
            names::store(state, repair.old.store)
        );
        faults.push(
            Fault::notice(what)
                .because(&repair.reason)
                .next("check that disk, and then run `miraft cluster verify`"),
        );
    }
    Ok(faults)
}

pub(super) fn verified(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let mut faults = Vec::new();
    let check = state.integrity.check;
    let passed = state.integrity.passed;
    let groups = integrity::groups(state, seen.health()?);
    for group in groups.iter().filter(|it| it.verdict == Verdict::Different).filter_map(|it| it.group) {
        let fault = Fault::error(format!("the replicas of group {group} differ"))
            .because("replies depend on which one leads");
        faults.push(
            fault.next("one that differs from a majority is rebuilt; without a majority, restore a backup"),
        );
    }
    for (id, group) in &state.groups {
        let mut reports =
            group.replicas.iter().filter_map(|replica| seen.health().ok()?.checks.get(&replica.id));
        if reports.any(|report| report.rebuilt_indexes > 0) {
            let fault = Fault::warning(format!(
                "a search index of group {id} differed from its keys, and was built again"
            ));
            faults.push(
                fault
                    .because("queries may have missed keys")
                    .next("report this with the log of the group's leader, and run `miraft cluster verify`"),
            );
        }
    }
    if check.number - passed.number > UNVERIFIED_MAX {
        let fault = Fault::warning(format!(
            "the last {} checks have not found all replicas equal",
            check.number - passed.number
        ));
        faults.push(
            fault.because("damage may be unnoticed").next("start all nodes, and run `miraft cluster verify`"),
        );
    } else if check != passed && groups.iter().any(|it| it.verdict == Verdict::Running) {
        let (read, total) =
            groups.iter().fold((0, 0), |(read, total), it| (read + it.read_bytes, total + it.total_bytes));
        faults.push(Fault::notice(format!(
            "the replicas are being compared: {} of {}",
            names::bytes(read),
            names::bytes(total)
        )));
    }
    Ok(faults)
}
