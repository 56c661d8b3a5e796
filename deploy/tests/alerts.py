#!/usr/bin/env python3
"""Checks the alerts and the dashboard in deploy/alerts.

They may only use metrics that docs/metrics.md lists (counters with the suffix `_total`). With promtool (Debian:
prometheus) it also checks that no alert fires in a healthy cluster, and that each fires alone when only its cause is
present. MIRAFT_PROMTOOL names a promtool that is not in PATH.

Needs PyYAML. Exit status 77: skipped, it says what is missing.
"""

import copy
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

SKIPPED = 77
ROOT = Path(__file__).resolve().parent.parent.parent
RULES = ROOT / "deploy/alerts/miraft.rules.yml"
DASHBOARD = ROOT / "deploy/alerts/miraft.dashboard.json"

# The series of three healthy servers, scraped every minute, in promtool's notation.
WELL = {
    "up": {"a": "1x60", "b": "1x60", "c": "1x60"},
    "miraft_storage_group_leader": {"a": "1x60", "b": "0x60", "c": "0x60"},
    "miraft_storage_group_voter": {"a": "1x60", "b": "1x60", "c": "1x60"},
    "miraft_storage_group_applied_index": {"a": "5+100x60", "b": "4+100x60", "c": "0+100x60"},
    "miraft_ready": {"a": "1x60", "b": "1x60", "c": "1x60"},
    "miraft_storage_disk_free_bytes": {"a": "500x60"},
    "miraft_storage_disk_size_bytes": {"a": "1000x60"},
    "miraft_storage_clock_skew_seconds": {"a": "0x60"},
    "miraft_backup_failures_total": {"a": "2x60", "b": "0x60"},
    "miraft_backup_restorable_timestamp_seconds": {"a": "0+60x60", "b": "0x60"},
    "miraft_certificate_expiry_timestamp_seconds": {"a": "2678400x60"},
    "miraft_meta_leads": {"a": "0x60", "b": "1x60", "c": "0x60"},
    "miraft_meta_is_voter": {"a": "1x60", "b": "1x60", "c": "1x60"},
    "miraft_meta_voters": {"a": "3x60", "b": "3x60", "c": "3x60"},
    "miraft_proxy_errors_total": {"a": "0+1x60", "b": "7x60"},
    "miraft_proxy_rejected_connections_total": {"a": "7x60"},
}
LABELS = {
    "miraft_storage_group": ', group="1"',
    "miraft_proxy_errors": ', code="WRONGTYPE"',
}
# For each alert, the series that differ from the healthy ones when it fires.
REASONS = {
    "MiraftGroupUnserved": {"miraft_storage_group_leader": {"a": "0x60"}},
    "MiraftCommandsFail": {'miraft_proxy_errors_total{code="CLUSTERDOWN"}': {"a": "0+1x60"}},
    "MiraftClientsTurnedAway": {"miraft_proxy_rejected_connections_total": {"a": "0+1x60"}},
    "MiraftReplicaMissing": {"miraft_storage_group_voter": {"c": "0x60"}},
    "MiraftReplicaDamaged": {"miraft_cluster_damaged_replicas": {"a": "1x60"}},
    "MiraftReplicaRebuilt": {"miraft_cluster_rebuilt_replicas": {"a": "0+1x60"}},
    "MiraftReplicasUnverified": {"miraft_cluster_unverified_checks": {"a": "3x60"}},
    "MiraftReplicaStandsStill": {"miraft_storage_group_applied_index": {"c": "7x60"}},
    "MiraftDiskFillsUp": {"miraft_storage_disk_free_bytes": {"a": "50x60"}},
    "MiraftDiskFullSoon": {"miraft_storage_disk_free_bytes": {"a": "900-5x60"}},
    "MiraftCommandsSlow": {'miraft_cluster_latency_seconds{percentile="99"}': {"a": "0.3x60"}},
    "MiraftSyncsSlow": {
        'miraft_storage_sync_duration_seconds_bucket{le="0.1"}': {"a": "0x60"},
        'miraft_storage_sync_duration_seconds_bucket{le="+Inf"}': {"a": "0+100x60"},
    },
    "MiraftElectionsFrequent": {"miraft_storage_group_leader": {"a": "1 0 " * 30, "b": "0 1 " * 30}},
    "MiraftClockWrong": {"miraft_storage_clock_skew_seconds": {"a": "-3600x60"}},
    "MiraftBackupsFail": {"miraft_backup_failures_total": {"a": "0+6x60"}},
    "MiraftBackupsBehind": {"miraft_backup_restorable_timestamp_seconds": {"a": "60x60"}},
    "MiraftCertificateExpires": {"miraft_certificate_expiry_timestamp_seconds": {"a": "2505600x60"}},
    "MiraftCertificateExpired": {"miraft_certificate_expiry_timestamp_seconds": {"a": "60x60"}},
    "MiraftNotReady": {"miraft_ready": {"c": "0x60"}},
    "MiraftMetaWithoutLeader": {"miraft_meta_leads": {"b": "0x60"}},
    "MiraftMetaNodeMissing": {"miraft_meta_is_voter": {"c": "_x60"}},
    "MiraftMetaTooSmall": {"miraft_meta_voters": {"a": "1x60", "b": "1x60", "c": "1x60"}},
    "MiraftImportProblem": {"miraft_cluster_import_problem": {"a": "1x60"}},
    "MiraftStandbyBehind": {"miraft_cluster_standby_lag_seconds": {"a": "45x60"}},
    "MiraftStandbyMissing": {"miraft_cluster_standby_unseen_seconds": {"a": "45x60"}},
    "MiraftOriginFenced": {"miraft_cluster_fenced": {"a": "1x60"}},
    "MiraftProcessDown": {"up": {"c": "0x60"}},
}


def expressions():
    """Yields (location, expression) for all rules and panels."""
    for group in yaml.safe_load(RULES.read_text())["groups"]:
        for rule in group["rules"]:
            yield rule["alert"], rule["expr"]
    for panel in json.loads(DASHBOARD.read_text())["panels"]:
        for target in panel.get("targets", []):
            yield f"panel {panel['title']}", target["expr"]


def check_names():
    rows = [
        line.split("|")[1] for line in (ROOT / "docs/metrics.md").read_text().splitlines() if line.startswith("| `")
    ]
    documented = {name for row in rows for name in re.findall(r"`(\w+)`", row)}
    for where, expression in expressions():
        used = set(re.findall(r"\b(?:miraft|process)_\w+", expression))
        unknown = {name for name in used if re.sub(r"_(total|bucket)$", "", name) not in documented}
        if unknown:
            sys.exit(f"{where}: docs/metrics.md does not list {', '.join(sorted(unknown))}")
        if not used and not re.search(r"\bup\b", expression):
            sys.exit(f"{where}: no metric in {expression}")


def series(metrics):
    for name, values in metrics.items():
        plain, _, given = name.partition("{")
        more = next((labels for start, labels in LABELS.items() if plain.startswith(start)), "")
        more = f", {given.rstrip('}')}" if given else more
        for instance, value in values.items():
            yield {"series": f'{plain}{{job="miraft", instance="{instance}"{more}}}', "values": value}


def case(alerts, changes):
    metrics = copy.deepcopy(WELL)
    for name, values in changes.items():
        metrics.setdefault(name, {}).update(values)
    firing = [{"labels": f'{{alertname="{alert}"}}', "value": 1} for alert in alerts]
    question = 'max by (alertname) (ALERTS{alertstate="firing"})'
    return {
        "interval": "1m",
        "input_series": list(series(metrics)),
        "promql_expr_test": [{"expr": question, "eval_time": "30m", "exp_samples": firing}],
    }


def check_firing(promtool):
    alerts = {rule["alert"] for group in yaml.safe_load(RULES.read_text())["groups"] for rule in group["rules"]}
    if alerts != REASONS.keys():
        sys.exit(f"alerts without a reason here, or the other way round: {alerts ^ REASONS.keys()}")
    cases = [case([], {})] + [case([alert], changes) for alert, changes in REASONS.items()]
    # Wrap the dashboard's expressions as rules, so that promtool parses them too.
    panels = [expression for where, expression in expressions() if where.startswith("panel ")]
    panels = [text.replace("$__rate_interval", "5m").replace("$job", "miraft") for text in panels]
    records = [{"record": f"panel:{number}", "expr": text} for number, text in enumerate(panels)]
    with tempfile.TemporaryDirectory() as scratch:
        tests, read = Path(scratch, "tests.yml"), Path(scratch, "panels.yml")
        tests.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "evaluation_interval": "1m", "tests": cases}))
        read.write_text(yaml.safe_dump({"groups": [{"name": "dashboard", "rules": records}]}))
        for arguments in (["check", "rules", str(RULES), str(read)], ["test", "rules", str(tests)]):
            done = subprocess.run([promtool, *arguments], capture_output=True, text=True, timeout=120, check=False)
            if done.returncode != 0:
                sys.exit(f"promtool {' '.join(arguments[:2])}: {done.stdout}{done.stderr}")


if __name__ == "__main__":
    try:
        import yaml
    except ImportError:
        print("skipped: PyYAML is not installed (Debian: python3-yaml)", file=sys.stderr)
        sys.exit(SKIPPED)
    check_names()
    if promtool := os.environ.get("MIRAFT_PROMTOOL") or shutil.which("promtool"):
        check_firing(promtool)
    else:
        print("skipped: testing when the alerts fire needs promtool (Debian: prometheus)", file=sys.stderr)
