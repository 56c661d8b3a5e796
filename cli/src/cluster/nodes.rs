//! `miraft cluster nodes`: lists the cluster's meta nodes, storage nodes and proxies.

use admin::{
    names,
    rows::nodes::{MetaNode, ProxyRow, Report, StorageRow},
};
use topology::{GroupId, StorePhase};

use super::{Outcome, Target};
use crate::{
    styles,
    table::{Cell, Table},
};

pub(super) async fn run(target: &Target) -> anyhow::Result<Outcome> {
    let report = Report::of(&super::overview(target).await?);
    super::print(target, &report, || text(&report))?;
    Ok(Outcome::Fine)
}

fn text(report: &Report) -> String {
    let tables = [meta_table(&report.meta), storage_table(report), proxy_table(report)];
    let waiting: String = report.storage.iter().filter_map(waiting_note).collect();
    let [meta, storage, proxies] = tables.map(|table| table.render());
    [meta, storage + &waiting, proxies].join("\n")
}

pub(super) fn meta_table(nodes: &[MetaNode]) -> Table {
    let mut table = Table::new(["META", "ADDRESS", "ROLE", "STATE", "LAG"]);
    for node in nodes {
        let state = match node.reachable {
            true => Cell::styled(styles::GOOD, "up"),
            false => Cell::styled(styles::BAD, "down"),
        };
        table.row([
            Cell::of(node.id),
            Cell::of(&node.addr),
            Cell::of(node.role()),
            state,
            Cell::known(node.lag),
        ]);
    }
    table
}

fn storage_table(report: &Report) -> Table {
    let header = ["STORAGE", "ADDRESS", "STATE", "LAST SEEN", "DISK FREE", "REPLICAS", "LEADS", "STORE ID"];
    let mut table = Table::new(header);
    // Nodes that are gone and hold no replicas appear only in the JSON output.
    for row in report.storage.iter().filter(|row| !row.gone || row.replicas > 0) {
        table.row([
            Cell::of(&row.name),
            Cell::of(if row.zone.is_empty() {
                row.addr.clone()
            } else {
                format!("{} in {}", row.addr, row.zone)
            }),
            storage_state(row),
            Cell::known(row.heard_ms_ago.map(names::duration)),
            Cell::known(row.disk_free_bytes.map(names::bytes)),
            Cell::of(row.replicas),
            Cell::of(row.leads),
            Cell::of(&row.id),
        ]);
    }
    table
}

fn proxy_table(report: &Report) -> Table {
    let mut table =
        Table::new(["PROXY", "STATE", "ROLE", "SLOTS", "GROUPS", "REALM", "LAST SEEN", "LAG", "NODE ID"]);
    for row in &report.proxies {
        let groups: Vec<String> = row.fronts.iter().map(GroupId::to_string).collect();
        table.row([
            Cell::of(&row.addr),
            proxy_state(row),
            Cell::of(row.role),
            Cell::of(row.slots),
            Cell::of(groups.join(" ")),
            Cell::of(row.realm),
            Cell::known(row.heard_ms_ago.map(names::duration)),
            Cell::known(row.lag),
            Cell::of(&row.id),
        ]);
    }
    table
}

fn storage_state(row: &StorageRow) -> Cell {
    let holds_nothing = row.replicas == 0;
    let (style, text) = match (row.phase, row.is_up) {
        (StorePhase::Removed, _) => (styles::WARNING, "removed, replicas moving"),
        (StorePhase::GivenUp, _) => (styles::WARNING, "data lost, replicas rebuilding"),
        (StorePhase::Waiting(_), _) => (styles::BAD, "waiting"),
        (_, Some(false)) => (styles::BAD, "down"),
        (StorePhase::Draining, _) if holds_nothing => (styles::WARNING, "drained"),
        (StorePhase::Draining, _) => (styles::WARNING, "draining"),
        (StorePhase::Active, Some(true)) if holds_nothing => (styles::GOOD, "spare"),
        (StorePhase::Active, Some(true)) => (styles::GOOD, "connected"),
        (StorePhase::Active, None) => (styles::PLAIN, "unknown"),
    };
    Cell::styled(style, text)
}

/// Returns a note for a storage node that waits because of a wrong data directory, with advice.
fn waiting_note(row: &StorageRow) -> Option<String> {
    let other = row.waits_for.as_ref()?;
    let address = &row.addr;
    Some(format!(
        "{address} is waiting because its data directory is not the one that {other} had, and groups \
         may need the old data: mount the right disk, or run `miraft doctor`\n"
    ))
}

fn proxy_state(row: &ProxyRow) -> Cell {
    match row.live {
        true => Cell::styled(styles::GOOD, "live"),
        false => Cell::styled(styles::BAD, "dead"),
    }
}

#[cfg(test)]
mod tests {
    use admin::sample;
    use topology::StoreId;

    use super::*;

    #[test]
    fn storage_nodes_show_their_state() {
        console::set_colors_enabled(false);
        let mut seen = sample::seen();
        sample::add_store(&mut seen.snapshot, seen.health.as_mut(), 4);
        sample::add_store(&mut seen.snapshot, seen.health.as_mut(), 5);
        let stores = &mut seen.snapshot.state.stores;
        stores.get_mut(&StoreId(1)).unwrap().draining = true;
        (stores.get_mut(&StoreId(5)).unwrap().gone, stores.get_mut(&StoreId(5)).unwrap().removed) =
            (true, true);
        sample::replace_directory(&mut seen.snapshot, seen.health.as_mut(), 3);
        let text = text(&Report::of(&seen));
        for (name, state) in
            [("1", "draining"), ("2", "connected"), ("3", "down"), ("3#103", "waiting"), ("4", "spare")]
        {
            let row = text.lines().find(|line| line.starts_with(&format!("storage-{name} "))).unwrap();
            assert!(row.contains(state), "{row}");
        }
        assert!(text.contains("not the one that storage-3 had"), "{text}");
        assert!(!text.contains("storage-5"), "it has left: {text}");
    }
}
