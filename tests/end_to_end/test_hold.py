"""A held cluster beside the living one, in processes that are started as users start them."""

import shutil
import sys
from pathlib import Path

import pytest

from ..cli.running import run
from ..servers.postgres import postgres, postgres_server  # noqa: F401 - fixtures
from ..waiting import eventually
from .releases import install
from .sites import define, sql, stop, write_node

pytestmark = pytest.mark.endure


def is_refused(site, nodes):
    result = site.cli(nodes, "cluster", "release")
    return result.exit_code == 6 and "another cluster is at work on source 'shop'" in result.stderr


@pytest.mark.parametrize("site", ["sqlite", "postgres", "pooler"], indirect=True)
def test_backup_of_the_previous_release_replaces_its_cluster_only_once_that_has_stopped(site, tmp_path):
    old = {"PYTHONPATH": str(install(tmp_path))}
    live = site.single("data", "live", site.real, **old)
    assert site.executed_by(site.real) == 1
    site.ok("live", "snapshot", "save", "backup")
    assert run("snapshot", "restore", "backup", "held").exit_code == 0
    command = [sys.executable, "shop.py", "held", site.addresses["n1"]]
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
    assert run("snapshot", "restore", "backup", "held").exit_code == 0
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
        assert run("snapshot", "restore", "backup", name, "--node", name, "--nodes", nodes).exit_code == 0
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


@pytest.mark.parametrize("site", ["sqlite", "postgres"], indirect=True)
@pytest.mark.parametrize("way_out", ["stop", "overrule"])
def test_copy_that_shares_only_a_resource_is_not_released(site, way_out):
    order = '{{"number": {}}}'
    define("live", site.real)
    define("drill", site.real)
    shared = Path("drill-definitions.toml")
    shared.write_text("[resources" + shared.read_text().partition("[resources")[2])
    live = site.start(*write_node(site, "n1", "live1", "live", {}), source="")
    assert run("source", "init", "shop", "--config", "live1.toml").exit_code == 0
    site.executed_by(site.real, order)
    site.ok("live", "snapshot", "save", "backup")
    assert run("snapshot", "restore", "backup", "n1", "--nodes", f"n1={site.addresses['n1']}").exit_code == 0
    site.start(*write_node(site, "n1", "n1", "n1", {}), source="")
    site.ok("n1", "wait", "--for", "ready")
    claims = site.claims(site.real)
    assert "would be refused" in site.ok("n1", "cluster", "release", "--dry-run")
    refusal = site.cli("n1", "cluster", "release")
    assert (refusal.exit_code, "on the database of resource 'db'" in refusal.stderr) == (6, True)
    site.executed_by(site.real, order)
    assert site.claims(site.real) == claims
    if way_out == "stop":
        stop(live)
        site.ok("n1", "cluster", "release")
    else:
        site.ok("n1", *refusal.stderr.rpartition("run:  fencepost ")[2].split())
    site.ok("n1", "submit", "db", "note", '{"number": 99}')
    if site.real.startswith("postgres"):
        assert sql(site.real, "SELECT pid FROM pg_stat_activity WHERE application_name LIKE '%(drill)%'") == []


@pytest.mark.parametrize("site", ["sqlite"], indirect=True)
def test_nodes_that_were_restored_with_different_members_are_not_released(site):
    names = "n1", "n2"
    for each in ("live", "drill"):
        Path(f"{each}-definitions.toml").touch()

    def start_restored(*members):
        for name, own in zip(names, members, strict=True):
            nodes = ",".join(f"{each}={site.addresses[each]}" for each in own.split())
            shutil.rmtree(name, ignore_errors=True)
            assert run("snapshot", "restore", "backup", name, "--node", name, "--nodes", nodes).exit_code == 0
        started = [site.start(*write_node(site, name, name, name, {}), source="") for name in names]
        for own in members:
            site.ok(own, "wait", "--for", "leader")
        return started

    live = site.start(*write_node(site, "n1", "live1", "live", {}), source="")
    site.ok("live", "wait", "--for", "ready")
    site.ok("live", "snapshot", "save", "backup")
    stop(live)
    separate = start_restored("n1", "n2")
    assert "all with the same --nodes" in site.cli("n1 n2", "cluster", "release").stderr
    for each in separate:
        stop(each)
    start_restored("n1 n2", "n1 n2")
    assert site.ok("n1 n2", "cluster", "release").endswith("released\n")
