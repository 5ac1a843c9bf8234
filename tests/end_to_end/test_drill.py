"""A restore drill beside the living cluster, with the addresses of copies and with those of the real databases."""

import os
import sqlite3
from pathlib import Path

import psycopg
import pytest

from fencepost.server.config.cluster_files import client_address
from fencepost.testing.cluster.local import node_command

from ..cli.running import environment, run, run_json
from ..processes import run_process
from ..servers.postgres import postgres, postgres_server  # noqa: F401 - fixtures
from ..waiting import eventually
from .sites import define, sql, stop, write_node

pytestmark = pytest.mark.endure


@pytest.mark.parametrize("site", ["sqlite", "postgres", "pooler"], indirect=True)
def test_drill_uses_only_the_copy_whatever_addresses_it_is_given(site):
    site.single("data", "live", site.real)
    assert site.executed_by(site.real) == 1
    site.back_up()
    claims = site.claims(site.real)

    drill = site.single("drill", "n1", site.real)
    site.shows("n1", "this is a drill")
    health = site.cli("n1", "check", "health")
    assert (health.exit_code, "fencepost cluster allow db provider shop" in health.output) == (8, True)
    assert "a living cluster uses the database of source 'shop'" in site.refused("n1", "provider", "shop")
    assert "a living cluster uses the database of resource 'db'" in site.refused("n1", "db")
    with site.busy():
        site.refused("n1", "shop")
        site.refused("n1", "db")
    site.shows("n1", "fencepost cluster allow db provider shop")
    stop(drill)

    drill = site.single("drill", "n1", site.copy, ledger=site.real)
    site.refused("n1", "shop", "db")
    stop(drill)

    drill = site.single("drill", "n1", site.copy)
    site.shows("n1", "fencepost cluster allow db provider shop")
    assert site.claims(site.copy) == claims
    assert site.ok("n1", "cluster", "allow", "shop").splitlines() == [
        "allowed: source shop; no living cluster uses it",
        "the drill still waits for:  fencepost cluster allow db provider",
    ]
    assert site.ok("n1", "cluster", "allow", "db", "provider").splitlines() == [
        "allowed: resource db; no living cluster uses it",
        "allowed: resource provider; could not check whether a living cluster uses it",
    ]
    assert site.executed_by(site.copy) == 2
    site.ok("n1", "wait", "--for", "ready")
    stop(drill)

    drill = site.single("drill", "n1", site.real)
    site.shows("n1", "fencepost cluster allow db shop")
    site.shows("n1", "provider: this is a drill, and it waits until")
    site.refused("n1", "db", "shop")
    stop(drill)

    site.single("drill", "n1", site.copy)
    assert site.executed_by(site.copy) == 2
    site.ok("n1", "wait", "--for", "ready")
    eventually(lambda: site.cli("n1", "check", "health", "--strict").exit_code == 0, within_s=60, what="health")
    assert (site.executed_by(site.real), site.claims(site.real)) == (1, claims)
    assert sql(site.real, "SELECT count(*), max(incarnation) FROM notes") == [(site.orders - 2, 1)]
    site.ok("live", "check", "health", "--strict")


@pytest.mark.parametrize("site", ["sqlite"], indirect=True)
def test_tables_are_created_only_once_the_source_is_allowed(site):
    live = site.single("data", "live", site.real)
    assert "no drill" in site.cli("live", "cluster", "allow", "shop").stderr
    site.back_up()
    stop(live)
    empty = Path("empty.db")
    site.single("drill", "n1", "sqlite:///empty.db", ledger=site.copy)
    assert "cannot be checked" in site.refused("n1", "shop")
    assert site.cli("n1", "cluster", "allow", "shpo").exit_code == 7
    empty.touch(exist_ok=False)
    site.ok("n1", "cluster", "allow", "db")
    assert not empty.read_bytes()
    site.ok("n1", "cluster", "allow", "shop")
    tables = "SELECT 1 FROM sqlite_master WHERE name = 'fencepost_outbox'"
    eventually(lambda: sql("sqlite:///empty.db", tables), within_s=60, what="the tables")


@pytest.mark.parametrize("site", ["sqlite", "postgres"], indirect=True)
def test_workers_of_the_living_cluster_are_refused(site):
    def start(directory, address, worker, url):
        service = "--service", f"http://{site.addresses[worker]}"
        variables = environment(SOURCE=url, LEDGER=url)
        with open(f"{directory}-definitions.toml", "w") as file:
            run_process([*node_command(), "definitions", "shop:outbox", *service], env=variables, stdout=file)
        process = site.start(*write_node(site, "n1", directory, address, {}), source=url)
        site.ok(address, "wait", "--for", "leader")
        return process

    site.start(*node_command(), "worker", "shop:outbox", "--listen", site.addresses["worker"], source=site.real)
    start("live", "live", "worker", site.real)
    assert run("source", "init", "shop", "--config", "live.toml").exit_code == 0
    assert site.executed_by(site.real) == 1
    site.back_up()
    claims = site.claims(site.real)
    drill = start("drill", "n1", "worker", site.copy)
    assert "a living cluster uses the database of resource 'db'" in site.refused("n1", "shop", "db")
    stop(drill)

    site.start(*node_command(), "worker", "shop:outbox", "--listen", site.addresses["n2"], source=site.copy)
    start("drill", "n1", "n2", site.copy)
    eventually(lambda: site.cli("n1", "cluster", "allow", "shop", "db").exit_code == 0, within_s=60, what="the worker")
    assert site.executed_by(site.copy) == 2
    assert (site.executed_by(site.real), site.claims(site.real)) == (1, claims)


@pytest.mark.parametrize("site", ["sqlite", "postgres"], indirect=True)
def test_permits_of_several_nodes_follow_the_leader_and_not_a_reload(site):
    order, drill = '{{"number": {}}}', "n1 n2 n3"
    define("live", site.real)
    site.start(*write_node(site, "n1", "live1", "live", {"n2": "live2"}), source="")
    site.start(*write_node(site, "n2", "live2", "live2", {"n1": "live"}), source="")
    assert run("source", "init", "shop", "--config", "live1.toml").exit_code == 0
    site.executed_by(site.real, order)
    nodes = ",".join(f"{each}={site.addresses[each]}" for each in ("n1", "n2"))
    site.back_up("--node", "n1", "--nodes", nodes)
    assert run("snapshot", "restore", "backup", "drill2", "--drill", "--node", "n2", "--nodes", nodes).exit_code == 0
    claims = site.claims(site.real)
    sql(site.copy, "DROP TABLE by_schema")

    # The files still name the living nodes as peers.
    define("drill", site.copy)
    site.start(*write_node(site, "n1", "drill", "n1", {"n2": "live2"}), source="")
    site.start(*write_node(site, "n2", "drill2", "n2", {"n1": "live"}), source="")
    site.shows("n1 n2", "fencepost cluster allow db shop")
    for words in (("resource", "fences"), ("resource", "mode", "db"), ("resource", "release", "db", "--dry-run")):
        assert "this is a drill" in site.cli("n1 n2", *words).output
    with pytest.raises((sqlite3.OperationalError, psycopg.ProgrammingError)):
        sql(site.copy, "SELECT * FROM by_schema")
    assert (site.claims(site.copy), os.path.exists("drill-hook.txt")) == (claims, False)
    site.ok("n1 n2", "cluster", "allow", "db", "shop")
    site.executed_by(site.copy, order)
    assert os.path.exists("drill-hook.txt")

    site.start(*write_node(site, "n3", "drill3", "n3", {"n1": "n1"}, "join = true\nincarnation = 2"), source="")
    site.ok("n1 n2", "member", "add", "n3", site.addresses["n3"])
    site.ok(drill, "cluster", "transfer-leader", "n3")
    site.executed_by(site.copy, order)
    define("drill", site.real)
    site.ok(drill, "node", "reload")
    site.shows(drill, "fencepost cluster allow db shop")
    site.refused(drill, "db")
    site.refused(drill, "shop")

    site.executed_by(site.real, order)
    assert site.claims(site.real) == claims
    endpoints = ",".join(client_address(site.addresses[each]) for each in ("live", "live2"))
    assert run_json("status", "--endpoints", endpoints)[1]["findings"] == []
