"""A held cluster beside the living one, in processes that are started as users start them."""

import subprocess
import sys
from pathlib import Path

import pytest

from ..cli.running import environment, run
from ..servers.postgres import postgres, postgres_server  # noqa: F401 - fixtures
from ..waiting import eventually
from .releases import RELEASES, install
from .sites import define, sql, stop, write_node

pytestmark = pytest.mark.endure


def is_refused(site, nodes):
    result = site.cli(nodes, "cluster", "release")
    return result.exit_code == 6 and "another cluster is at work on source 'shop'" in result.stderr


@pytest.mark.parametrize("site", ["sqlite", "postgres", "pooler"], indirect=True)
def test_backup_of_0_7_replaces_its_cluster_only_once_that_has_stopped(site, tmp_path):
    old = {"PYTHONPATH": str(install(RELEASES["0.7.0"].commit, tmp_path))}
    live = site.single("data", "live", site.real, **old)
    assert site.executed_by(site.real) == 1
    site.ok("live", "snapshot", "save", "backup")
    assert run("snapshot", "restore", "backup", "held", "--hold").exit_code == 0
    command = [sys.executable, "shop.py", "held", site.addresses["n1"]]
    variables = environment(SOURCE=site.real, LEDGER=site.real, **old)
    started = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=60, check=False)
    assert "StorageFormatUnknown" in started.stderr

    claims = site.claims(site.real)
    held = site.single("held", "n1", site.real)
    standby = site.start(*command, source=site.real)
    assert is_refused(site, "n1")
    assert (site.executed_by(site.real), site.claims(site.real)) == (1, claims)
    stop(live)
    assert "has gone further than the backup" in site.ok("n1", "cluster", "release", "--dry-run")
    site.ok("n1", "cluster", "release")
    assert site.executed_by(site.real) == 2
    stop(standby)
    stop(held)

    site.single("held", "n1", site.real, **old)
    assert site.executed_by(site.real) == 2


@pytest.mark.parametrize("site", ["sqlite"], indirect=True)
def test_tables_are_created_only_after_the_release(site):
    live = site.single("data", "live", site.real)
    site.ok("live", "snapshot", "save", "backup")
    stop(live)
    assert run("snapshot", "restore", "backup", "held", "--hold").exit_code == 0
    site.single("held", "n1", "sqlite:///empty.db", ledger=site.real)
    assert "fencepost cluster release --unchecked=shop" in site.cli("n1", "cluster", "release").stderr
    assert not Path("empty.db").exists()
    site.ok("n1", "cluster", "release", "--unchecked=shop")
    site.shows("n1", "source shop: active")


@pytest.mark.parametrize("site", ["postgres"], indirect=True)
def test_three_nodes_stay_held_through_a_failover(site):
    order, names = '{{"number": {}}}', ("n1", "n2", "n3")
    define("live", site.real)
    define("drill", site.real)
    live = site.start(*write_node(site, "n1", "live1", "live", {}), source="")
    assert run("source", "init", "shop", "--config", "live1.toml").exit_code == 0
    site.executed_by(site.real, order)
    site.ok("live", "snapshot", "save", "backup")
    claims, processes = site.claims(site.real), {}
    nodes = ",".join(f"{each}={site.addresses[each]}" for each in names)
    for name in names:
        assert run("snapshot", "restore", "backup", name, "--hold", "--node", name, "--nodes", nodes).exit_code == 0
        peers = {each: each for each in names if each != name}
        processes[name] = site.start(*write_node(site, name, name, name, peers), source="")
    site.ok("n1 n2 n3", "wait", "--for", "ready")
    assert is_refused(site, "n1 n2 n3")
    live.kill()
    waiting = site.order(site.real, order)
    leader = site.ok("n1 n2 n3", "wait", "--for", "leader").partition("leader n")[2][0]
    processes[f"n{leader}"].kill()
    assert f"note-{waiting}" in site.ok("n1 n2 n3", "cluster", "release", "--dry-run")
    assert (site.claims(site.real), Path("drill-hook.txt").exists()) == (claims, False)
    site.ok("n1 n2 n3", "cluster", "release")
    eventually(lambda: sql(site.real, "SELECT count(*) FROM notes") == [(2,)], within_s=60, what="the order")
    site.ok("n1 n2 n3", "wait", "--for", "ready")
