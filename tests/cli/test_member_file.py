"""``member config``: a new node's file, derived from an existing one and from the cluster's members."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from fencepost.base.errors import ConfigurationError
from fencepost.cli.commands.cluster.member_file import shared_tables
from fencepost.server.config.cluster_files import node_tables
from fencepost.server.config.file import load

from ..in_process import running
from ..server.config_helpers import GOOD, LEDGER
from ..server.http.world import single_node
from .nodes import Cluster, unused_address
from .running import run, run_json

SHARED = (
    "# how patient we are\n[raft]\nheartbeat = '50ms'  # a comment\n\n" + LEDGER + "\n# [resources.later]\n# kind = 1\n"
)


def like(tmp_path: Path, text: str = GOOD + SHARED) -> Path:
    path = tmp_path / "n1.toml"
    path.write_text(text)
    return path


def config(cluster: Cluster, tmp_path: Path, *more: str, node: str = "n4") -> tuple[str, ...]:
    words = ("member", "config", node, "127.0.0.1:7004", "--like", str(tmp_path / "n1.toml"))
    out = () if "--out" in more else ("--out", str(tmp_path / f"{node}.toml"))
    return (*words, *out, *more, "--endpoints", cluster.endpoints)


def test_the_file_differs_only_in_the_nodes_own_settings(trio: Cluster, tmp_path: Path) -> None:
    other = load(like(tmp_path))
    result = run(*config(trio, tmp_path))
    assert result.exit_code == 0, result.stderr
    path = tmp_path / "n4.toml"
    assert result.stdout.splitlines() == [
        f"wrote {path}. Start the node, then add it:",
        f"  fencepost node start --config {path}",
        "  fencepost member add n4 127.0.0.1:7004",
    ]
    assert result.stderr == ""
    found = load(path)
    assert (found.cluster.id, found.cluster.join, found.voters) == ("c1", True, ())
    assert (
        "voters              none: it waits to be added to its cluster" in run("node", "check-config", str(path)).stdout
    )
    assert (found.node.id, found.node.peer, found.node.client) == ("n4", "127.0.0.1:7004", "127.0.0.1:7104")
    assert found.node.data_dir == tmp_path / "n4"
    assert (found.raft, found.resources) == (other.raft, other.resources)
    assert path.read_text().endswith("\n" + SHARED), "as it stands, comments included"


@pytest.mark.parametrize("path", ["", 'path = "own.db"'])
def test_the_log_is_carried_over_with_a_warning_if_two_nodes_could_share_its_file(trio, tmp_path, path):
    other = load(like(tmp_path, f'{GOOD}[log]\nmax_age = "1d"\n{path}\n'))
    assert ("log.path was copied" in run(*config(trio, tmp_path)).stderr) == bool(path)
    assert load(tmp_path / "n4.toml").log == other.log is not None


def test_the_new_node_shares_the_file_of_definitions(trio, tmp_path):
    (tmp_path / "shared.toml").write_text(LEDGER)
    like(tmp_path, GOOD.replace("[node]\n", '[node]\ndefinitions = "shared.toml"\n'))
    out = tmp_path / "elsewhere" / "n4.toml"
    assert run(*config(trio, tmp_path, "--out", str(out))).exit_code == 0
    assert load(out).node.definitions.resolve() == tmp_path / "shared.toml"


@pytest.mark.parametrize(
    ("http", "more", "expected"),
    [
        ("127.0.0.1:7201", (), "127.0.0.1:7204"),
        ("0.0.0.0:8081", (), "0.0.0.0:8084"),
        ("127.0.0.1:7201", ("--http", "127.0.0.1:9"), "127.0.0.1:9"),
        ("127.0.0.1:65535", (), ""),
    ],
)
def test_the_new_node_keeps_the_settings_of_the_one_it_copies(trio, tmp_path, http, more, expected):
    keys = f'http = "{http}"\nhttp_require_credential = true\nlog_level = "error"\nlog_commands = "none"\n'
    other = load(like(tmp_path, GOOD.replace('data_dir = "n1"\n', f'data_dir = "data/n1"\n{keys}'))).node
    result = run(*config(trio, tmp_path, *more))
    own = {"id": "n4", "peer": "127.0.0.1:7004", "client": "127.0.0.1:7104", "data_dir": tmp_path / "data/n4"}
    assert load(tmp_path / "n4.toml").node == replace(other, http=expected, **own)
    assert ("n4 has none" in result.stderr) == (not expected)


def test_a_node_like_one_behind_nat_listens_on_the_wildcard_and_advertises_its_address(trio, tmp_path):
    like(tmp_path, GOOD.replace('"127.0.0.1:7001"', '"0.0.0.0:7001"\nadvertise = "127.0.0.1:7001"'))
    assert run(*config(trio, tmp_path)).exit_code == 0
    found = load(tmp_path / "n4.toml").node
    assert (found.peer, found.advertise) == ("0.0.0.0:7004", "127.0.0.1:7004")


def test_a_wildcard_address_is_not_handed_out(trio, tmp_path):
    trio.tap.rewrite["member.list"] = lambda body: body | {"members": [body["members"][0] | {"address": "[::]:7001"}]}
    like(tmp_path, GOOD.replace("127.0.0.1", "0.0.0.0"))
    assert "no address of n1 is known" in run(*config(trio, tmp_path)).stderr
    assert load(tmp_path / "n4.toml").peers == {}


@pytest.mark.scenario("S57")
def test_the_peers_come_from_the_cluster_and_not_from_the_file(trio: Cluster, tmp_path: Path) -> None:
    like(tmp_path, GOOD.replace("n3 =", "n9 =") + SHARED)
    _, body = run_json(*config(trio, tmp_path, "--client", "127.0.0.1:8000"))
    assert (body["kind"], body["node"], body["file"]) == ("MemberConfig", "n4", str(tmp_path / "n4.toml"))
    found = load(tmp_path / "n4.toml")
    assert found.peers == trio.peers
    assert found.node.client == "127.0.0.1:8000"


def test_nothing_is_overwritten_and_no_node_gets_a_second_file(trio: Cluster, tmp_path: Path) -> None:
    like(tmp_path)
    (tmp_path / "n4.toml").write_text("mine")
    result = run(*config(trio, tmp_path))
    assert (result.exit_code, "exists; nothing was written" in result.stderr) == (2, True)
    assert (tmp_path / "n4.toml").read_text() == "mine"
    result = run(*config(trio, tmp_path, node="n3"))
    assert (result.exit_code, "n3 is a member already; nothing was written" in result.stderr) == (2, True)
    for address in (trio.peers["n2"], "127.0.0.1:7004"):
        result = run(*config(trio, tmp_path, "--client", address, "--out", str(tmp_path / "n6.toml"), node="n6"))
        assert (result.exit_code, address in result.stderr) == (2, True)
    assert not (tmp_path / "n6.toml").exists()


def test_a_learner_gets_its_file_as_a_forced_recovery_advises(trio, tmp_path):
    learner = {"node": "n4", "part": "learner", "leader": False, "address": "127.0.0.1:7004"}
    trio.tap.rewrite["member.list"] = lambda body: body | {"members": [*body["members"], body["members"][0] | learner]}
    like(tmp_path)
    code, body = run_json(*config(trio, tmp_path))
    assert code == 0
    assert body["next"][-1] == "fencepost member promote n4"
    assert load(tmp_path / "n4.toml").peers == trio.peers


def test_a_relative_path_that_changes_meaning_is_reported(trio: Cluster, tmp_path: Path) -> None:
    """A relative database path is resolved from the configuration file, so a file elsewhere names another database."""
    like(tmp_path)
    result = run(*config(trio, tmp_path, "--out", str(tmp_path / "elsewhere" / "n4.toml")))
    assert result.exit_code == 0
    assert f"warning: resource ledger of the new node is at {tmp_path}/elsewhere/ledger.db" in result.stderr
    assert f"that of the others at {tmp_path}/ledger.db" in result.stderr


@pytest.mark.parametrize(
    ("text", "shared"),
    [
        (GOOD, ""),
        ("[raft]\nheartbeat = '50ms'\n" + GOOD, "\n[raft]\nheartbeat = '50ms'\n"),
        (GOOD + "\n[ resources . ledger ]\npath = 'x'\n", "\n[ resources . ledger ]\npath = 'x'\n"),
        (GOOD + "[resources.x]\nsql = '''\n[peers]\n'''\n", None),
        (GOOD.replace("[peers]", "x = {}\n[peers]"), ""),
        ("limits = {}\n" + GOOD, None),
    ],
)
def test_settings_are_copied_from_the_source_file(tmp_path: Path, text: str, shared: str | None) -> None:
    path = like(tmp_path, text)
    if shared is None:
        with pytest.raises(ConfigurationError, match="cannot tell the tables of this node from the others"):
            shared_tables(path)
    else:
        assert shared_tables(path) == shared


@pytest.mark.endure
async def test_a_restored_node_is_named_where_it_listens_now(tmp_path):
    async with single_node(tmp_path / "old") as http, http.cluster.client() as client:
        await client.backup(tmp_path / "backup")
    restore = ("snapshot", "restore", str(tmp_path / "backup"), str(tmp_path / "n1"), "--node", "n1")
    assert (await asyncio.to_thread(run, *restore, "--nodes", "n1=127.0.0.1:7001")).exit_code == 0
    peer, client = unused_address(), unused_address()
    file = like(tmp_path, node_tables(http.cluster.cluster_id, "n1", peer, client, {}))
    async with running(load(file), campaign=False):
        words = ("member", "config", "n2", "127.0.0.1:7002", "--like", str(file), "--out", str(tmp_path / "n2.toml"))
        assert (await asyncio.to_thread(run, *words, "--endpoints", client)).exit_code == 0
    assert load(tmp_path / "n2.toml").peers == {"n1": peer}


def test_a_node_for_other_machines_is_not_written_without_tls_unless_it_is_declared_insecure(trio, tmp_path):
    like(tmp_path)
    words = [each.replace("127.0.0.1:7004", "192.0.2.1:7004") for each in config(trio, tmp_path)]
    refused = run(*words)
    assert (refused.exit_code, "needs TLS" in refused.stderr, (tmp_path / "n4.toml").exists()) == (2, True, False)
    assert run(*words, "--insecure").exit_code == run("node", "check-config", str(tmp_path / "n4.toml")).exit_code == 0
