//! The operator's work that runs into the faults: moves of slots and leaders, settings, backups, and an erasure.

use miraft_tests::rng::Rng;
use topology::slot_of;

use crate::{
    machines::{Machines, address, ask, try_to_operate},
    workload::PREFIX,
};

/// Returns the ids of the groups that have slots.
async fn serving_groups(machines: &Machines) -> Vec<String> {
    let report = machines.operate("cluster groups").await;
    let serving = report["groups"].as_array().unwrap().iter().filter(|group| group["slots"] != 0);
    serving.map(|group| group["id"].to_string()).collect()
}

/// Waits for the moves, and splits the group if they have left only one.
pub async fn ensure_several_groups(machines: &Machines) {
    machines.operate("cluster moves --wait").await;
    if let [only] = &serving_groups(machines).await[..] {
        machines.operate(&format!("cluster split {only} --yes")).await;
    }
}

/// Asks for a split, a merge or a move of the model's hottest slot, and sometimes for other work. Does not wait for them.
pub async fn begin(machines: &Machines, rng: &mut Rng) {
    let ids = serving_groups(machines).await;
    let at = rng.below(ids.len());
    let (one, next) = (&ids[at], &ids[(at + 1) % ids.len()]);
    let change = match (ids.len(), rng.below(4)) {
        (1, _) | (2, 0) => format!("split {one}"),
        (_, 0 | 1) => format!("merge {one} {next}"),
        _ => format!("move {} {one}", slot_of(format!("{PREFIX}log").as_bytes()).number()),
    };
    // A move is refused while an earlier one has the same slots.
    let refusal = try_to_operate(&format!("cluster {change} --yes --no-wait")).await.err();
    eprintln!("{change} {}", refusal.unwrap_or_default().trim());
    if rng.one_in(4) {
        let host = 1 + rng.below(3) as u8;
        let refusal = try_to_operate(&format!("cluster leaders --to {}", address(host, 7400))).await.err();
        eprintln!("leaders to {host} {}", refusal.unwrap_or_default().trim());
        eprintln!(
            "CONFIG SET {}",
            ask(host, &format!("CONFIG SET slowlog-max-len {}", 100 + rng.below(100))).await
        );
    }
    if rng.one_in(3) {
        machines.operate("backup now --no-wait").await;
    }
}

/// Checks that the moves and an erasure end, that the replicas are equal, that the backups can be read, and that the audit trail
/// still has the act from before the faults.
pub async fn finish(machines: &Machines) {
    machines.operate("cluster moves --wait").await;
    let moves = machines.operate("cluster moves").await;
    assert!(moves["moves"].as_array().unwrap().iter().any(|it| it["phase"] == "done"), "{moves}");
    // An erasure takes half a minute, and must be repeated if hot slots gather meanwhile.
    if test_kit::by_tier(false, true) {
        machines.operate("cluster erase").await;
    }
    machines.operate("cluster verify").await;
    machines.operate("backup now").await;
    try_to_operate("backup verify --read").await.unwrap();
    assert_eq!(machines.operate("audit moment-every --limit 1").await["action"], "miraft backup policy");
}
