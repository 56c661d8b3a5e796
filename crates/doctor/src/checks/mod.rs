//! The list of doctor checks. Each is a pure function of the collected data, and its tests break exactly one
//! thing in a healthy cluster.

mod access;
mod announce;
mod backups;
mod certificates;
mod distances;
mod format;
mod groups;
mod import;
mod integrity;
mod loans;
mod machines;
mod meta;
mod moves;
mod outages;
mod processor;
mod production;
mod proxies;
mod queues;
mod regions;
mod restore;
#[cfg(test)]
mod sample;
mod scripts;
mod slots;
mod slowness;
mod stores;
mod survival;
mod view;

use super::{
    collect::Collected,
    finding::{CheckResult, Finding},
};

struct Check {
    /// The check's name in the JSON output. It is stable, because tools may depend on it.
    name: &'static str,
    /// The statement that is shown when the check passes.
    title: &'static str,
    run: fn(&Collected) -> CheckResult,
}

const fn check(name: &'static str, title: &'static str, run: fn(&Collected) -> CheckResult) -> Check {
    Check { name, title, run }
}

/// All doctor checks, ordered so that causes come before their consequences.
const CHECKS: &[Check] = &[
    check("meta-quorum", "meta has a quorum and a leader", meta::quorum),
    check("meta-members", "every meta node answers and keeps up", meta::members),
    check("meta-voters", "meta has an odd number of voters", meta::voters),
    check("format", "every process supports the newest data format", format::newest),
    check("slots-assigned", "every slot is assigned", slots::assigned),
    check("slots-owned-once", "the keys of no slot are in two groups", slots::owned_once),
    check("slots-served", "every group serves the slots that meta gives it", moves::served),
    check("slots-open", "no slot is marked as migrating or importing", slots::open),
    check("groups-led", "every group has a leader with a majority", groups::led),
    check("groups-replicas", "every group has its replicas", groups::replicas),
    check("groups-stores", "no replica is lost", groups::stores),
    check("loans", "no key waits for another group", loans::returned),
    check("machine-loss", "the cluster survives the loss of any one machine", survival::any_machine),
    check("restore", "no restore is unfinished", restore::finished),
    check("import", "no import is under way", import::progressing),
    check("regions", "no standby is missed, and no promotion is unfinished", regions::in_touch),
    check("damage", "no damaged file is known", integrity::damage),
    check("verified", "no difference between replicas is known", integrity::verified),
    check("storage-heard", "every storage node is up and reachable", stores::up),
    check("storage-addresses", "every storage node has its own address", stores::addresses),
    check("storage-waiting", "every storage node has its own data directory", stores::waiting),
    check("storage-clones", "no clone of a storage node is known", stores::clones),
    check("storage-draining", "every drain can complete", stores::draining),
    check("scripts", "no script is known to run for long", scripts::running),
    check("disks", "disks have free space", machines::disks),
    check("processor", "no server is known to lack processor time", processor::starved),
    check("disks-sync", "no disk is known to be slow", slowness::syncs),
    check("compaction", "no compaction is known to hold writes back", slowness::compaction),
    check("cold-reads", "no server is known to read much from its disk", slowness::cold_reads),
    check("groups-waits", "no command is known to wait long for other groups", slowness::loan_waits),
    check("leaders-queues", "no batch is known to wait long at a leader", queues::waits),
    check("buffers", "no queue or table is known to be full", queues::buffers),
    check("pauses", "no pause of clients is known", slowness::pauses),
    check("proxies-load", "no proxy's thread is known to be nearly full", slowness::proxy_threads),
    check("leaders-load", "no leader's thread is nearly full", moves::load),
    check("across-groups", "nothing is known that would make commands over groups faster", loans::suited),
    check("leaders-zone", "no leader is outside a chosen zone", distances::leader_zone),
    check("round-trips", "no round trip is known to be too long", distances::round_trips),
    check("distant-servers", "no server is known to be far away", slowness::distant),
    check("clocks", "clocks agree", machines::clocks),
    check("proxies-live", "every proxy is live", proxies::live),
    check("proxies-acquainted", "all proxies know each other", proxies::acquainted),
    check("proxies-roles", "every proxy owns slots or replicates one that does", proxies::announced),
    check("proxies-current", "every proxy has the current topology", proxies::current),
    check("proxies-serve", "every proxy reaches every group", proxies::serving),
    check("announced-reachable", "every announced address leads to its proxy", announce::reachable),
    check("announced-distinct", "no address is announced twice", announce::distinct),
    check("announced-sensible", "announced addresses can be reached from elsewhere", announce::sensible),
    check("cluster-nodes", "CLUSTER NODES is the same everywhere", view::agrees),
    check("certificates", "no certificate expires within 30 days", certificates::valid),
    check("backups", "no backup has failed or is overdue", backups::current),
    check("access", "no node is open to strangers", access::closed),
    check("passwords", "the password in every proxy's configuration is in force", access::passwords),
];

/// The further checks of `miraft doctor --production`.
const PRODUCTION: &[Check] = &[
    check("production-machines", "the cluster has several machines", production::machines),
    check("production-password", "clients need a password", production::password),
    check("production-cluster-tls", "the machines require TLS from each other", production::cluster_tls),
    check("production-client-tls", "clients need TLS", production::client_tls),
    check("production-sentinel", "every proxy has a Sentinel listener", production::sentinel),
    check("production-ports", "the plain and Sentinel listeners can be reached from here", production::ports),
    check("production-metrics", "every process serves its metrics", production::metrics),
    check("production-zones", "every storage node has a zone", production::zones),
    check("production-durability", "every write waits for the disks", production::durability),
    check("production-backups", "backups are scheduled, and one is complete", production::backups),
];

fn findings_of(checks: &[Check], seen: &Collected) -> Vec<Finding> {
    checks.iter().flat_map(|check| Finding::all(check.name, check.title, (check.run)(seen))).collect()
}

pub(super) fn for_production(seen: &Collected) -> Vec<Finding> {
    findings_of(PRODUCTION, seen)
}

pub(super) fn run(seen: &Collected) -> Vec<Finding> {
    let mut findings = findings_of(CHECKS, seen);
    outages::join(seen, &mut findings);
    findings
}

#[cfg(test)]
mod tests {
    use super::{super::finding::Severity, *};

    #[test]
    fn a_healthy_cluster_has_no_faults() {
        for finding in run(&sample::healthy()) {
            let lacks_backups = finding.check == "backups" && finding.severity == Severity::Notice;
            assert!(finding.severity == Severity::Ok || lacks_backups, "{finding:?}");
        }
    }

    #[test]
    fn checks_without_health_data_are_unknown() {
        let findings = run(&Collected { health: None, ..sample::healthy() });
        let unknown = findings.iter().filter(|finding| finding.severity == Severity::Unknown);
        assert_eq!(
            unknown.map(|finding| finding.check).collect::<Vec<_>>(),
            [
                "format",
                "slots-served",
                "loans",
                "machine-loss",
                "restore",
                "import",
                "regions",
                "damage",
                "verified",
                "storage-clones",
                "disks",
                "leaders-load",
                "round-trips",
                "distant-servers",
                "clocks",
                "proxies-current",
                "certificates",
                "passwords"
            ]
        );
        assert!(findings.iter().all(|finding| finding.severity <= Severity::Unknown));
    }

    #[test]
    fn without_meta_its_quorum_is_the_only_error() {
        let findings = run(&sample::without_quorum());
        let errors: Vec<_> = findings.iter().filter(|finding| finding.severity == Severity::Error).collect();
        assert_eq!(errors.len(), 1, "{errors:?}");
        assert_eq!(errors[0].check, "meta-quorum");
    }

    #[test]
    fn faults_say_why_and_what_next() {
        let findings = run(&sample::sick());
        let faults = findings.iter().filter(|finding| finding.severity >= Severity::Warning);
        for fault in faults {
            assert!(!fault.why.is_empty() && !fault.next.is_empty(), "{fault:?}");
        }
    }
}
