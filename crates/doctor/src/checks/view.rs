//! The doctor check that all proxies agree in CLUSTER NODES: each must show the others as they show
//! themselves.

use std::collections::BTreeSet;

use admin::names;

use crate::{
    collect::{Collected, Probe},
    finding::{CheckResult, Fault, Unknown},
    nodes_text::NodeLine,
    probe::{NodeReplies, ProbeResult},
};

const WHY: &str = "clients learn the cluster from any one proxy, and redis-cli --cluster check compares them";
const NEXT: &str =
    "run the doctor again: a change may be in progress; otherwise check the logs of both proxies";

/// One proxy's replies to CLUSTER MYID and CLUSTER NODES.
struct View<'a> {
    address: &'a str,
    my_id: &'a str,
    lines: &'a [NodeLine],
    /// The proxy's realm. Only proxies in the same realm are expected to list each other.
    realm: Option<u64>,
}

pub(super) fn agrees(seen: &Collected) -> CheckResult {
    let replies = || seen.probes.iter().filter_map(|probe| Some((probe, replies(probe)?)));
    if replies().next().is_none() {
        return Err(Unknown("no proxy answers"));
    }
    let silent = || replies().filter_map(|(probe, replies)| Some((probe, replies.nodes.as_ref().err()?)));
    if seen.snapshot.is_none() && silent().next().is_some() {
        return Err(Unknown("proxies do not answer while meta is down"));
    }
    let unreadable = silent().map(|(probe, why)| {
        let fault = Fault::error(format!("{} does not answer CLUSTER NODES: {why}", probe.address));
        fault.because(WHY).next("check its log")
    });
    let views: Vec<View<'_>> = replies().filter_map(|(probe, replies)| view(seen, probe, replies)).collect();
    let mut faults: Vec<Fault> = unreadable.collect();
    faults.extend(views.iter().filter_map(check_own_line));
    faults.extend(views.iter().flat_map(|view| check_other_lines(view, &views)));
    faults.extend(views.iter().flat_map(|view| check_stale_lines(seen, view)));
    Ok(faults)
}

fn replies(probe: &Probe) -> Option<&NodeReplies> {
    match &probe.reached {
        ProbeResult::Node(replies) => Some(replies),
        _ => None,
    }
}

fn view<'a>(seen: &Collected, probe: &'a Probe, replies: &'a NodeReplies) -> Option<View<'a>> {
    let proxy = probe.proxy.as_ref().and_then(|id| seen.state().ok()?.proxies.get(id));
    let lines = replies.nodes.as_ref().ok()?;
    Some(View {
        address: &probe.address,
        my_id: &replies.my_id,
        lines,
        realm: proxy.map(|proxy| proxy.realm),
    })
}

impl View<'_> {
    fn line(&self, id: &str) -> Option<&NodeLine> {
        self.lines.iter().find(|line| line.id == id)
    }
}

fn check_own_line(view: &View<'_>) -> Option<Fault> {
    let mine: Vec<&NodeLine> = view.lines.iter().filter(|line| line.myself).collect();
    let what = match mine.as_slice() {
        [line] if line.id == view.my_id => return None,
        [line] => format!("{} calls itself {} and {}", view.address, view.my_id, line.id),
        _ => format!("{} shows {} as itself", view.address, names::count(mine.len(), "node")),
    };
    Some(Fault::error(what).because(WHY).next(NEXT))
}

/// Reports the proxies of its realm that `view` omits, or shows differently from how they show themselves.
fn check_other_lines(view: &View<'_>, all: &[View<'_>]) -> Vec<Fault> {
    let others = all.iter().filter(|other| other.my_id != view.my_id && other.realm == view.realm);
    let complaint = |other: &View<'_>| {
        let own = other.line(other.my_id)?;
        let Some(seen) = view.line(other.my_id) else {
            return Some(format!("{} does not see {}", view.address, other.address));
        };
        let difference = difference(seen, own)?;
        Some(format!("{} shows {} {difference}", view.address, other.address))
    };
    let fault = |what: String| Fault::error(what).because(WHY).next(NEXT);
    others.filter_map(complaint).map(fault).collect()
}

fn difference(seen: &NodeLine, own: &NodeLine) -> Option<String> {
    if seen.role() != own.role() {
        Some(format!("as a {}, which calls itself a {}", seen.role(), own.role()))
    } else if seen.master != own.master {
        Some("as the replica of a different master than it reports itself".to_owned())
    } else if seen.address != own.address {
        Some(format!("at {}, which says it is at {}", seen.address, own.address))
    } else if seen.slots != own.slots {
        Some(format!("with slots {:?}, which says it has {:?}", seen.slots, own.slots))
    } else {
        None
    }
}

/// Reports nodes that a proxy lists although meta considers them dead or does not know them.
fn check_stale_lines(seen: &Collected, view: &View<'_>) -> Vec<Fault> {
    let Ok(state) = seen.state() else { return Vec::new() };
    let live: BTreeSet<&str> =
        state.live_proxies().map(|(id, proxy)| names::shown(id, proxy).as_str()).collect();
    let stale = view.lines.iter().filter(|line| !line.myself && !live.contains(line.id.as_str()));
    let fault = |line: &NodeLine| {
        Fault::warning(format!("{} still shows {}, which is not live", view.address, line.address))
            .because(WHY)
            .next(NEXT)
    };
    stale.map(fault).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::sample;

    fn lines(seen: &mut Collected, number: usize) -> &mut Vec<NodeLine> {
        match &mut seen.probes[number].reached {
            ProbeResult::Node(replies) => replies.nodes.as_mut().unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn faults(seen: &Collected) -> Vec<String> {
        agrees(seen).unwrap().into_iter().map(|fault| fault.what).collect()
    }

    #[test]
    fn a_missing_node_is_reported() {
        let mut seen = sample::healthy();
        lines(&mut seen, 0).retain(|line| !line.address.ends_with("7001"));
        assert_eq!(faults(&seen), ["10.0.0.1:7000 does not see 10.0.0.2:7001"]);
        sample::proxy(&mut seen, 1).realm = 9;
        assert!(!faults(&seen).contains(&"10.0.0.1:7000 does not see 10.0.0.2:7001".to_owned()));
    }

    #[test]
    fn differing_roles_and_slots_are_reported() {
        let mut seen = sample::healthy();
        let id = sample::proxy_id(0).to_string();
        let shown = lines(&mut seen, 0).iter_mut().find(|line| line.address.ends_with("7001")).unwrap();
        shown.master = Some(id);
        let expected = "10.0.0.1:7000 shows 10.0.0.2:7001 as a replica, which calls itself a master";
        assert_eq!(faults(&seen), [expected]);
        let mut seen = sample::healthy();
        lines(&mut seen, 1).iter_mut().find(|line| line.address.ends_with("7002")).unwrap().slots =
            "1".to_owned();
        assert!(faults(&seen)[0].starts_with("10.0.0.2:7001 shows 10.0.0.3:7002 with slots \"1\""));
    }

    #[test]
    fn a_listed_dead_proxy_is_reported() {
        let mut seen = sample::healthy();
        sample::proxy(&mut seen, 2).live = false;
        seen.probes.pop();
        assert_eq!(faults(&seen).len(), 2);
        assert!(faults(&seen)[0].ends_with("still shows 10.0.0.3:7002, which is not live"));
    }

    #[test]
    fn a_missing_myself_flag_is_reported() {
        let mut seen = sample::healthy();
        lines(&mut seen, 0).iter_mut().for_each(|line| line.myself = false);
        assert_eq!(faults(&seen), ["10.0.0.1:7000 shows 0 nodes as itself"]);
    }

    #[test]
    fn proxies_that_do_not_tell_are_an_error_unless_meta_is_away() {
        let mut seen = sample::healthy();
        match &mut seen.probes[0].reached {
            ProbeResult::Node(replies) => replies.nodes = Err("CLUSTERDOWN".to_owned()),
            other => panic!("{other:?}"),
        }
        assert_eq!(faults(&seen), ["10.0.0.1:7000 does not answer CLUSTER NODES: CLUSTERDOWN"]);
        seen.snapshot = None;
        assert!(agrees(&seen).is_err());
    }
}
