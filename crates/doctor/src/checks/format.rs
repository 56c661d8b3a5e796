//! The doctor check for upgrades: finds the processes that keep the cluster on an older data format.

use admin::{BehindFormat, Process, names};
use topology::ClusterState;

use crate::{
    collect::Collected,
    finding::{CheckResult, Fault},
};

const WAITS: &str = "the cluster keeps its older data format until this process is upgraded, and refuses \
    commands that need the new one";
const TOO_OLD: &str =
    "the cluster was stored by an older version, and serves no keys until this process is upgraded";

pub(super) fn newest(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let health = seen.health()?;
    Ok(health.behind_format.iter().map(|behind| fault(state, behind)).collect())
}

fn fault(state: &ClusterState, behind: &BehindFormat) -> Fault {
    let process = match &behind.process {
        Process::Store(id) => format!("storage node {}", names::store(state, *id)),
        Process::Proxy(id) => format!("proxy {}", names::proxy(state, id)),
        Process::Meta(id) => format!("meta node {id}"),
    };
    let what = match behind.reads {
        Some(_) => "runs an earlier version than meta's leader",
        None => "has not reported its version",
    };
    let start = format!("start it with {}", topology::version_for(topology::FORMAT));
    let next = match (behind.reads, &behind.process) {
        (None, Process::Store(id)) => {
            let name = names::store(state, *id);
            format!("{start}; if it will not come back: miraft cluster storage remove {name} --lost")
        }
        _ => start,
    };
    let what = format!("{process} {what}");
    let fault = if state.is_too_old() {
        Fault::error(what).because(TOO_OLD)
    } else {
        Fault::warning(what).because(WAITS)
    };
    fault.next(next)
}

#[cfg(test)]
mod tests {
    use topology::StoreId;

    use super::*;
    use crate::checks::sample;

    #[test]
    fn processes_on_an_older_format_are_named() {
        let mut seen = sample::healthy();
        let processes = [
            (Process::Store(StoreId(2)), None),
            (Process::Proxy(sample::proxy_id(0)), Some(0)),
            (Process::Meta(3), None),
        ];
        let behind = processes.map(|(process, reads)| BehindFormat { process, reads });
        seen.health.as_mut().unwrap().behind_format = behind.into();
        let message: Vec<String> = newest(&seen).unwrap().into_iter().map(|fault| fault.what).collect();
        let expected = [
            "storage node storage-2 has not reported its version",
            "proxy 10.0.0.1:7000 runs an earlier version than meta's leader",
            "meta node 3 has not reported its version",
        ];
        assert_eq!(message, expected);
    }
}
