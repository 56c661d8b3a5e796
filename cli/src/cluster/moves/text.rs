//! The texts that describe planned, running and ended moves.

use admin::{
    moves::{MoveRow, Phase, Plan},
    names,
};

use crate::{
    styles,
    table::{Cell, Table},
};

const NOTHING: &str = "The groups are already as you asked.\n";
const FIRST_SPLIT: &str = "\
With several groups, for clients that know no slots and for Sentinel clients:
- A command, transaction or script with keys in different groups fails with CROSSSLOT. Give such keys a common hash tag.
- MSET, MGET, DEL and FLUSHALL are atomic only within each group, and a pipeline keeps its order only within each group.
This holds from now on. `miraft cluster moves cancel` or a later `miraft cluster shrink` undoes it.
";

/// Returns A, B, … Z, AA and so on for the new groups of a plan, counted from 1. They have no ids yet.
fn letters(number: u32) -> String {
    number
        .checked_sub(1)
        .map_or_else(String::new, |at| format!("{}{}", letters(at / 26), char::from(b'A' + (at % 26) as u8)))
}

fn target(row: &MoveRow) -> String {
    row.target.map_or_else(|| format!("new {}", letters(row.new_group.unwrap_or(1))), |id| id.to_string())
}

pub(super) fn plan(plan: &Plan) -> String {
    if plan.moves.is_empty() {
        return NOTHING.to_owned();
    }
    let mut table = Table::new(["FROM", "TO", "SLOTS", "DATA"]);
    for row in &plan.moves {
        table.row([
            Cell::of(row.source),
            Cell::of(target(row)),
            Cell::of(row.slots),
            Cell::of(names::bytes(row.total_bytes)),
        ]);
    }
    let mut text = table.render();
    for (number, stores) in (1..).zip(&plan.new_groups) {
        text += &format!(
            "New group {} is on {}, and led by the first.\n",
            letters(number),
            names::list(stores.iter().cloned())
        );
    }
    let (bytes, rate) =
        (plan.moves.iter().map(|row| row.total_bytes).sum(), storage_node::Options::default().move_rate);
    let seconds = bytes / rate + 2 * plan.moves.len() as u64;
    text += &format!(
        "Copying {} takes about {} at the default `move_rate`, and longer for small keys. Clients go on meanwhile.\n",
        names::bytes(bytes),
        names::duration(seconds * 1000)
    );
    if plan.is_first_split {
        text += FIRST_SPLIT;
    }
    let count = |slots: u32| names::count(slots as usize, "slot");
    text + &match (plan.kept_slots, plan.parted_slots) {
        (0, 0) if plan.is_first_split => {
            "The leaders have recently seen no key used together with one of another slot.\n".to_owned()
        }
        (0, 0) => String::new(),
        (kept, 0) => format!(
            "Keys in {} were used together in the last two weeks, and stay in their group.\n",
            count(kept)
        ),
        (_, parted) => {
            format!("Keys in {} were used together with others, and are parted from them.\n", count(parted))
        }
    }
}

pub(super) fn outcome(moves: &[MoveRow]) -> String {
    if moves.is_empty() { NOTHING.to_owned() } else { list(moves) }
}

pub(super) fn list(moves: &[MoveRow]) -> String {
    if moves.is_empty() {
        return "No slots are moving.\n".to_owned();
    }
    let mut table = Table::new(["MOVE", "FROM", "TO", "SLOTS", "STATE"]);
    for row in moves {
        table.row([
            Cell::known(row.id),
            Cell::of(row.source),
            Cell::of(target(row)),
            Cell::of(row.slots),
            state(row),
        ]);
    }
    table.render()
}

fn state(row: &MoveRow) -> Cell {
    let reason = row.reason.as_ref().map(|reason| format!(" ({reason})")).unwrap_or_default();
    match row.phase {
        Phase::Planned | Phase::Waiting => Cell::of(format!("waiting{reason}")),
        Phase::Copying => {
            let progress = crate::progress::describe(row.copied_bytes, row.total_bytes, row.bytes_per_second);
            Cell::of(format!("copying {progress}{reason}"))
        }
        Phase::Cleaning => Cell::of(format!("moved; the source deletes its copy{reason}")),
        Phase::Cancelling => Cell::styled(styles::WARNING, format!("cancelling{reason}")),
        Phase::Done => Cell::styled(styles::GOOD, "done"),
        Phase::Cancelled => Cell::styled(styles::WARNING, format!("cancelled{reason}")),
    }
}
