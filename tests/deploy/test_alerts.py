import json
import re

import pytest

from ..project.tree import ROOT
from .files import DEPLOY, alerts, dashboard_queries, tool

# Each alert has a time series and two lists of per-minute values. The first list is healthy, apart from a harmless
# blip at most, and the second must fire the alert.
SERIES = {
    "NoLeader": ("holds_lease", "1x19 0", "0x20"),
    "NodeDown": ("up", "1x18 0 0", "0x20"),
    "HistoryConflict": ("history_conflicts", "0x20", "0x19 1"),
    "PeerDisconnected": ("peer_connected", "1x18 0 0", "0x20"),
    "FollowerLagging": ("peer_behind_entries", "500x19 50000", "50000x20"),
    "LeaderFlapping": ("leader_changes_total", "9x10 10 11 12x7", "0+1x20"),
    "StaleWritesRefused": ("stale_refusals_total", "9x10 10x9", "0+1x20"),
    "ClockSkew": ("clock_skew_seconds", "1x20", "-9x20"),
    "DiskLow": ("disk_low", "0x20", "1x20"),
    "DiskSlow": ("disk_slow", "0x18 1 1", "1x20"),
    "WorkStalled": ('findings cause="stalled",severity="degraded"', "0x17 1 0 0", "0x10 1x7 0 1"),
    "DataLost": ('findings cause="lost-effects",severity="attention"', "1x5 0x15", "0x19 1"),
    "Unhealthy": ('findings severity="attention"', "0x15 1x5", "1x20"),
    "ResourceInactive": ('resource_activation state="active"', "1x19 0", "0x20"),
    "ResourceFailing": ('resource_health state="failing"', "0x19 1", "0x15 1x5"),
    "ResourceDegraded": ('resource_health state="degraded"', "0x15 1x5", "1x20"),
    "ResourcePaused": ("resource_paused", "0x10 1x10", "1x20"),
    "BacklogNearLimit": ("resource_backlog_ratio", "0.5x19 0.8", "0.8x20"),
    "CommandsInDoubt": ('commands state="in-doubt"', "0x19 1", "1x20"),
    "DeadLetters": ('commands state="dead"', "0x20", "1x20"),
    "CommandsAbandoned": ("machine_abandoned_commands", "0x19 1", "2x20"),
    "ReplicasSplit": ("machine_split", "0x19 1", "1x20"),
    "LogFull": ("records_full", "0x19 1", "1x20"),
    "DeliveryStopped": ('findings subject="delivery",severity="failing",cause="restored"', "0x17 1 0 0", "0x14 1x6"),
    "UnreadRecordsLost": ("cursor_lost_records", "42x5 0x15", "0x19 42"),
    "CommandsDelayed": ("oldest_pending_seconds", "30x20", "0+60x20"),
    "CertificateExpiring": ("certificate_expiry_timestamp_seconds", f"{31 * 86400}x20", f"{30 * 86400}x20"),
    "LeasesExpiring": ('lease_events_total event="expired"', "9x10 10x9", "0+1x20"),
    "LeasesRefused": ('lease_events_total event="refused"', "0x18 50 50", "0+1x20"),
    "SourceDown": ("source_up", "1x19 0", "0x20"),
    "SourceRowsRefused": ("source_refused_rows", "0x20", "1x20"),
    "SourceDelayed": ("source_oldest_seconds", "5x20", "0+60x20"),
}


def series(selector, values, instance="n1", job="fencepost"):
    name, _, labels = selector.partition(" ")
    name = name if name == "up" else f"fencepost_{name}"
    return {"series": f'{name}{{job="{job}",instance="{instance}",{labels}}}', "values": values}


def case(inputs, *firing):
    samples = [{"labels": f'{{alertname="Fencepost{name}"}}', "value": 1} for name in firing]
    check = {"expr": 'count by (alertname) (ALERTS{alertstate="firing"})', "eval_time": "20m", "exp_samples": samples}
    return {"interval": "1m", "input_series": inputs, "promql_expr_test": [check]}


def test_every_alert_has_a_remedy():
    section = (ROOT / "docs/reference/metrics.md").read_text().split("## Alerts")[1].split("\n## ")[0]
    assert re.findall(r"^\| `(\w+)` \| \S", section, re.MULTILINE) == list(alerts())


@pytest.mark.endure
def test_each_alert_fires_only_for_the_problem_that_it_describes(tmp_path):
    bystanders = [
        series("holds_lease", "0x20", instance="n2"),
        series('resource_activation state="active"', "0x20", instance="n2"),
        series('commands state="succeeded"', "9x20"),
        series("holds_lease", "1x20", job="fencepost-staging"),
        series("up", "0x20", job="postgres"),
    ]

    def cluster(trouble):
        return bystanders + [series(each, bad if name == trouble else ok) for name, (each, ok, bad) in SERIES.items()]

    cases = [case(cluster(name), name) for name in alerts()]
    cases += [case(cluster(None)), case([series("up", "0x20")], "NoLeader", "NodeDown")]
    cases += [case([series("history_conflicts", "0x20"), series("excluded", "1x20")], "HistoryConflict")]
    path = tmp_path / "tests.yml"
    path.write_text(json.dumps({"rule_files": [str(DEPLOY / "prometheus/alerts.yml")], "tests": cases}))
    tool("promtool", "test", "rules", path)


@pytest.mark.endure
def test_prometheus_accepts_the_configuration_the_rules_and_the_dashboard_queries(tmp_path):
    rules = [{"record": f"query{number}", "expr": query} for number, query in enumerate(dashboard_queries())]
    (tmp_path / "rules.yml").write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    tool("promtool", "check", "rules", DEPLOY / "prometheus/alerts.yml", tmp_path / "rules.yml")
    tool("promtool", "check", "config", "--syntax-only", DEPLOY / "prometheus/prometheus.yml")
