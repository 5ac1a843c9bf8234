"""The contents of deploy/."""

import json
import re
import shutil

import pytest
import yaml

from ..processes import run_process
from ..project.tree import ROOT

DEPLOY = ROOT / "deploy"
UNIT = DEPLOY / "systemd/fencepost@.service"
JOIN_NETWORK = """
ip link add eth0 type veth peer name port{number} netns {pid}
nsenter --target {pid} --net ip link set port{number} master switch up
ip address add 10.0.0.{number}/24 dev eth0; ip link set eth0 up; ip link set lo up
exec "$@"
"""


def documents(name):
    return list(yaml.safe_load_all((DEPLOY / name).read_text()))


def alerts():
    rules = documents("prometheus/alerts.yml")[0]["groups"][0]["rules"]
    return {rule["alert"].removeprefix("Fencepost"): rule["expr"] for rule in rules}


def dashboard_queries():
    panels = json.loads((DEPLOY / "grafana/dashboard.json").read_text())["panels"]
    return [target["expr"].replace("$__rate_interval", "1m") for panel in panels for target in panel.get("targets", ())]


def is_about_logs(query):
    """Only a cluster with a ``Log`` exports what such a query needs."""
    return bool(re.search(r'fencepost_(records|cursor|delivery)_|subject="delivery"', query))


def tool(name, *arguments, **options):
    """The output of a program that must succeed."""
    if not shutil.which(name, path=options.get("env", {}).get("PATH")):
        pytest.skip(f"{name} is not installed")
    ran = run_process([name, *arguments], **options)
    return ran.stdout + ran.stderr
