//! The doctor checks of commands over several groups.

use admin::{activity::Sample, names};
use topology::AcrossGroups;

use crate::{
    collect::Collected,
    finding::{CheckResult, Fault, Unknown},
};

/// The commands per second below which no advice is given.
const BUSY_PER_S: f64 = 100.0;
/// The shares of the commands, in percent, that count as many and as few.
const MANY_PERCENT: f64 = 20.0;
const FEW_PERCENT: f64 = 1.0;

/// Finds the keys that wait for the group to which they are lent.
pub(super) fn returned(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let health = seen.health()?;
    let fault = |&id: &topology::GroupId| {
        let loan = health.leader_of(id)?.stuck_loan?;
        let keys = match loan.slot {
            Some(slot) => {
                format!("{}, such as one in slot {slot},", names::count(loan.loans as usize, "key"))
            }
            None => "all its keys".to_owned(),
        };
        let home = loan.home;
        let age = names::duration(loan.age_ms);
        let fault =
            Fault::error(format!("group {id} has lent {keys} to group {home}, and has waited for {age}"));
        Some(fault.because("commands on lent keys wait, because only that group knows their newest values").next(format!(
            "give group {home} a leader that reaches group {id}, or end its long script; the keys then return by themselves"
        )))
    };
    Ok(state.groups.keys().filter_map(fault).collect())
}

/// Says if the other promise across groups, or a hash tag, would serve the recent commands better.
pub(super) fn suited(seen: &Collected) -> CheckResult {
    let Some(promise) = seen.state()?.across_groups() else { return Ok(Vec::new()) };
    let samples = seen.samples.as_ref().ok_or(Unknown("the recent commands are not available from meta"))?;
    let busy = || samples.iter().filter(|sample| sample.commands_per_s >= BUSY_PER_S);
    let all: f64 = busy().map(|sample| sample.commands_per_s).sum();
    if all == 0.0 {
        return Ok(Vec::new());
    }
    let share = |of: fn(&Sample) -> Option<f64>| {
        busy().map(|it| it.commands_per_s * of(it).unwrap_or(0.0)).sum::<f64>() / all
    };
    let across = share(|it| it.across_groups_percent);
    let piped = share(|it| it.piped_across_groups_percent);
    let setting = match promise {
        AcrossGroups::Strict if piped >= MANY_PERCENT => Some(
            Fault::notice(format!("{piped:.0} % of the recent commands were in pipelines over several groups"))
                .because("keeping their order takes further commits")
                .next(
                    "name the users that need no order between different keys with `CONFIG SET across-groups-fast-users`, or \
                     let their connections send `CLIENT ACROSS-GROUPS FAST`; if no application needs it, run \
                     `CONFIG SET across-groups fast`",
                ),
        ),
        AcrossGroups::Fast if piped < FEW_PERCENT => Some(
            Fault::notice("`across-groups` is fast, although almost no recent command has gained from that")
                .because("pipelines keep their order, and MSET is atomic, only within each group")
                .next("run `CONFIG SET across-groups strict`"),
        ),
        _ => None,
    };
    let tag = (across >= MANY_PERCENT).then(|| {
        Fault::notice(format!("{across:.0} % of the recent commands had keys in several groups"))
            .because("each takes two commits instead of one")
            .next("give keys that are used together a common hash tag; the console's page Keys shows the most borrowed")
    });
    Ok(setting.into_iter().chain(tag).collect())
}

#[cfg(test)]
mod tests {
    use super::{super::sample, *};

    #[test]
    fn the_advice_follows_the_recent_commands() {
        let advice = |promise, commands_per_s, across, piped| {
            let mut seen = sample::healthy();
            sample::state(&mut seen).settings.across_groups = promise;
            let (across_groups_percent, piped_across_groups_percent) = (Some(across), Some(piped));
            seen.samples = Some(vec![Sample {
                commands_per_s,
                across_groups_percent,
                piped_across_groups_percent,
                ..Sample::default()
            }]);
            suited(&seen).unwrap().into_iter().map(|fault| fault.next).collect::<String>()
        };
        assert_eq!(advice(AcrossGroups::Strict, 1000.0, 5.0, 5.0), "");
        assert_eq!(advice(AcrossGroups::Strict, 10.0, 90.0, 90.0), "");
        let piped = advice(AcrossGroups::Strict, 1000.0, 5.0, 50.0);
        assert!(piped.contains("across-groups-fast-users") && piped.ends_with("across-groups fast`"));
        assert!(advice(AcrossGroups::Fast, 1000.0, 5.0, 0.0).ends_with("across-groups strict`"));
        assert!(advice(AcrossGroups::Fast, 1000.0, 50.0, 5.0).contains("hash tag"));
    }
}
