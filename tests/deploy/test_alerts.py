"""Prometheus evaluates the alert rules: each fires for each of its causes, and none in a healthy cluster."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

RULES = Path(__file__).resolve().parents[2] / "deploy/prometheus-alerts.yml"
SLOW = '{0}_bucket le="1" 0x40; {0}_bucket le="+Inf" 0+9x40'
CAUSES = {
    "NodeDown": ["up 0x40"],
    "MajorityDown": ["up 0x40", "up 1 stale", "up _", 'redraft_peer_up peer="2" 0x40'],
    "QuorumLost": ["redraft_groups_without_leader 1x40"],
    "GroupAtRisk": ['redraft_group_at_risk group="0",loss="zone" 1x40'],
    "GroupSetAside": ["redraft_group_set_aside 1x40"],
    "ReplicaDiffered": ["redraft_replicas_differed_total 0x35 1x5"],
    "ComparisonOverdue": ["redraft_comparison_age_seconds 200000x40"],
    "NodeNotReady": ["redraft_ready 0x40"],
    "ProcessDown": ["redraft_process_up 0x40"],
    "PeerUnreachable": ['redraft_peer_up peer="2" 0x40'],
    "NodeSick": ["redraft_node_sick 1x40"],
    "DiskFull": ["redraft_disk_full 1x40"],
    "DiskFillingUp": ["redraft_disk_free_bytes 9x40"],
    "SnapshotsFailing": ["redraft_snapshots_failed_total 0+1x40"],
    "OperationStartsOver": ["redraft_operation_restarts_total 0+1x40"],
    "DiskStalled": ["redraft_log_stall_seconds 11x40"],
    "SlowFsync": [SLOW.format("redraft_log_fsync_duration_seconds")],
    "SlowCommits": [SLOW.format("redraft_commit_duration_seconds")],
    "FollowerLagging": ['redraft_peer_lag_entries peer="2" 1x40'],
    "ApplyLagging": ["redraft_group_unapplied_entries 5000x40"],
    "FrequentElections": ["redraft_leader_changes_total 0+1x40", 'redraft_group_term group="1" 0+1x40'],
    "CpuSaturated": [
        "redis_cpu_user_main_thread_seconds_total 0+30x40; redis_cpu_sys_main_thread_seconds_total 0+29x40"
    ],
    "OverMemory": ["redraft_over_memory 1x40"],
    "RefusingRequests": ['redraft_refusing reason="indexes_full" 1x40'],
    "RequestsFailing": [f'redis_errors_total err="{code}" 0+1x40' for code in ("OOM", "MISCONF", "TIMEOUT")],
    "MessagesDropped": [
        "redraft_pubsub_messages_dropped_total 0+1x40",
        "redraft_pubsub_event_gaps_total 0x35 1x5",
    ],
    "CertificateExpiring": ["redraft_certificate_expiry_timestamp_seconds 86400x40"],
    "CertificateExpired": ["redraft_certificate_expiry_timestamp_seconds 600 stale"],
    "ClockOff": ["redraft_clock_offset_seconds 2x40", "redraft_clock_offset_seconds -2x40"],
    "MigrationStuck": ["redraft_migrations 1x40; redraft_migration_sent_bytes_total 7x40"],
    "ArchiveBehind": [
        "redraft_archive_lag_seconds 400x40",
        "redraft_archive_last_status 0x40",
        "redraft_archive_holes_total 0 1x40",
    ],
    "BackupTooOld": ["redraft_backup_age_seconds 99999x40"],
    "NeverBackedUp": ["redraft_standby 0x1600"],
    "StandbyBehind": ["redraft_standby_lag_seconds 61x40"],
    "ChangesWaiting": ["redraft_changes_wait_seconds 31x40"],
    "ChangesDropped": ["redraft_changes_overflow_timestamp_seconds 0x30 1800x10"],
}
"""Each cause lists series as `name [labels] values`, with a value per minute in promtool's notation."""
HEALTHY = (
    'up 1x40; redraft_ready 1x40; redraft_nodes 2x40; redraft_peer_up peer="2" 1x40; '
    'redraft_group_term group="1" 1x20 2x20; redraft_disk_free_bytes 50x40; redraft_disk_size_bytes 100x40; '
    'redis_errors_total err="WRONGTYPE" 0+9x40; redraft_archive_holes_total 3x40; '
    "redraft_changes_wait_seconds 1x40; redraft_changes_overflow_timestamp_seconds 0x40; "
    "redraft_pubsub_messages_dropped_total 3x40; redraft_group_unapplied_entries 9x40"
)


def case(series, query, minutes=40):
    """Return a test for promtool that expects a query to yield 1.  Later series replace earlier ones."""
    inputs = {}
    for name, *values in map(str.split, series.split(";")):
        labels = values.pop(0) if "=" in values[0] else ""
        inputs[f'{name}{{job="redraft",instance="a",{labels}}}'] = " ".join(values)
    return {
        "name": series.removeprefix(HEALTHY),
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in inputs.items()],
        "promql_expr_test": [
            {"expr": query, "eval_time": f"{minutes}m", "exp_samples": [{"labels": "{}", "value": 1}]}
        ],
    }


def test_every_alert_has_a_cause():
    [group] = yaml.safe_load(RULES.read_bytes())["groups"]
    assert [rule["alert"].removeprefix("Redraft") for rule in group["rules"]] == list(CAUSES)


@pytest.mark.slow
def test_alerts_fire_for_each_cause(tmp_path):
    program = shutil.which("promtool") or pytest.skip("no promtool")
    [group] = yaml.safe_load(RULES.read_bytes())["groups"]
    suites = {RULES: [case(HEALTHY, "absent(ALERTS)")]}
    for rule, causes in zip(group["rules"], CAUSES.values(), strict=True):
        (path := tmp_path / rule["alert"]).write_text(json.dumps({"groups": [group | {"rules": [rule]}]}))
        query = 'count(ALERTS{alertstate="firing"})'
        suites[path] = [case(f"{HEALTHY};{each}", query, 1600 if "x1600" in each else 40) for each in causes]
    for path, cases in suites.items():
        (tmp_path / f"{path.name}.test").write_text(json.dumps({"rule_files": [str(path)], "tests": cases}))
    command = [program, "test", "rules", *tmp_path.glob("*.test")]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
