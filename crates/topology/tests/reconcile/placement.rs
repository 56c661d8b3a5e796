//! Tests the placement of replicas by hosts and zones, and the record of loads.

use super::*;

/// Returns the sorted stores of each group.
fn placed(model: &Model) -> Vec<BTreeSet<u64>> {
    model
        .state
        .groups
        .values()
        .map(|group| group.replicas.iter().map(|replica| replica.store.0).collect())
        .collect()
}

#[test]
fn replicas_keep_to_different_hosts_and_then_to_different_zones() {
    let mut model = Model::new(2);
    for (id, host) in (1..).zip(["a", "a", "b", "c"]) {
        let (name, rpc_addr) = (format!("s{id}"), format!("{host}:{id}"));
        model.state.apply(&Command::RegisterStore { store: StoreId(id), name, rpc_addr }).unwrap();
        model.healthy.insert(StoreId(id));
    }
    model.settle();
    assert!(
        placed(&model).iter().all(|stores| stores.contains(&3) && stores.contains(&4)),
        "{:?}",
        placed(&model)
    );

    model.add_store(5, "d");
    model.add_store(6, "e");
    let zones = ["east", "east", "east", "west", "west", "north"].map(str::to_owned);
    model.settle_seeing(|seen| seen.zones = (1..).map(StoreId).zip(zones.clone()).collect());
    for stores in placed(&model) {
        let used: BTreeSet<&String> = stores.iter().map(|&store| &zones[store as usize - 1]).collect();
        assert_eq!(used.len(), 3, "{stores:?}");
    }
}

#[test]
fn only_a_clear_change_of_load_is_recorded() {
    let mut model = Model::new(2);
    (1..=3).for_each(|id| model.add_store(id, &format!("s{id}")));
    model.settle();
    let group = *model.state.groups.keys().next().unwrap();
    for (load, recorded) in [(9, 0), (35, 35), (27, 35), (44, 35), (2, 2)] {
        model.settle_seeing(|seen| seen.loads = [(group, load)].into());
        assert_eq!(model.state.groups[&group].load_percent, recorded);
    }
}
