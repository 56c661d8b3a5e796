//! Explains a slow command: divides its duration among the things that it waited for.

use std::cmp::Reverse;

use commands::{Id, Kind, Spec};
use proto::v1::{BatchTimes, Blocker, Wait, wait::Cause};

use crate::backend_api::Delay;

/// The share of a duration, in percent, below which a part is not named.
const PERCENT_MIN: u64 = 2;

/// Returns the parts of a command's duration, the longest first. `delay` is that of its batch, if that was slow.
pub fn explain(spec: &Spec, duration_us: u64, delay: Option<Delay>) -> Vec<Wait> {
    let mut waits = Vec::<Wait>::new();
    let mut left_us = duration_us;
    let mut add = |cause: Cause, part_us: u64, blocker: &str| {
        let part_us = part_us.min(left_us);
        left_us -= part_us;
        if part_us * 100 >= duration_us.max(1) * PERCENT_MIN {
            waits.push(Wait { cause: cause.into(), duration_us: part_us, blocker: blocker.to_owned() });
        }
    };
    match delay {
        None if matches!(spec.kind, Kind::Local) => add(Cause::Execution, duration_us, ""),
        None => {}
        Some(Delay::Unanswered) => add(Cause::Leader, duration_us, ""),
        Some(Delay::Answered { times, led_for_us }) => {
            let BatchTimes { queue_us, disk_us, execution_us, commit_us, wait_queue_us, blocker } = times;
            let [mut queue_us, mut execution_us] = [queue_us, execution_us].map(u64::from);
            add(Cause::Leader, duration_us.saturating_sub(led_for_us), "");
            if let Some((blocker, name)) =
                blocker.and_then(|blocker| Some((blocker, other_command(spec, blocker)?)))
            {
                let held_us = duration_us.saturating_sub(blocker.ago_us.into()).min(blocker.held_us.into());
                let measured_as = if blocker.is_own { &mut execution_us } else { &mut queue_us };
                *measured_as = measured_as.saturating_sub(held_us);
                add(Cause::Blocker, held_us, name);
            }
            add(Cause::Execution, execution_us, "");
            add(Cause::Commit, commit_us.into(), "");
            add(Cause::Loan, wait_queue_us.into(), "");
            add(Cause::Disk, disk_us.into(), "");
            add(Cause::Queue, queue_us, "");
        }
    }
    add(Cause::Transit, u64::MAX, "");
    waits.sort_by_key(|wait| Reverse(wait.duration_us));
    waits
}

/// Returns the name of the command that held the group, unless it is the slow command itself.
fn other_command(spec: &Spec, blocker: Blocker) -> Option<&'static str> {
    let held = commands::by_id(blocker.command.try_into().ok()?)?;
    let are_scripts = [spec, held].iter().all(|spec| matches!(spec.kind, Kind::Group { .. }));
    match held.id {
        Id::Transaction if blocker.is_own && spec.id == Id::Exec => None,
        Id::Transaction => Some(Id::Exec.spec().full_name),
        id => (!blocker.is_own || id != spec.id && !are_scripts).then_some(held.full_name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(id: Id, times: BatchTimes, led_for_us: u64) -> Vec<(Cause, u64, String)> {
        let waits = explain(id.spec(), 1000, Some(Delay::Answered { times, led_for_us }));
        waits.into_iter().map(|wait| (wait.cause(), wait.duration_us, wait.blocker)).collect()
    }

    #[test]
    fn a_script_is_slow_by_itself_and_makes_others_wait_wherever_they_are() {
        let script = |is_own| Some(Blocker { command: Id::Eval as u32, held_us: 5000, ago_us: 100, is_own });
        let own =
            BatchTimes { execution_us: 900, commit_us: 100, blocker: script(true), ..BatchTimes::default() };
        assert_eq!(
            parts(Id::Eval, own, u64::MAX),
            [(Cause::Execution, 900, String::new()), (Cause::Commit, 100, String::new())]
        );
        let behind = (Cause::Blocker, 900, "eval".to_owned());
        assert_eq!(parts(Id::Get, own, u64::MAX)[0], behind);
        for queue_us in [0, 900] {
            let later = BatchTimes { queue_us, blocker: script(false), ..BatchTimes::default() };
            assert_eq!(
                parts(Id::Get, later, u64::MAX),
                [behind.clone(), (Cause::Transit, 100, String::new())]
            );
        }
    }

    #[test]
    fn the_time_before_a_leader_was_found_is_named() {
        let times = BatchTimes { commit_us: 200, execution_us: 1, ..BatchTimes::default() };
        let causes: Vec<_> =
            parts(Id::Set, times, 300).into_iter().map(|(cause, part_us, _)| (cause, part_us)).collect();
        assert_eq!(causes, [(Cause::Leader, 700), (Cause::Commit, 200), (Cause::Transit, 99)]);
    }
}
