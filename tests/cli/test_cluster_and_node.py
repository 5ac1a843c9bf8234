"""``cluster init``, ``node check-config`` and ``node start``."""

import shlex
import tomllib
from pathlib import Path

import pytest

from fencepost.base.errors import DirectoryEmpty, StorageFull
from fencepost.client.settings import resolve
from fencepost.server.config.file import load
from fencepost.server.config.settings import NodeConfiguration
from fencepost.storage.directory.identity import DataDirectory

from ..server.config_helpers import GOOD, LEDGER
from .running import run, run_json


def test_node_start_runs_the_node_and_takes_its_exit_code(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "n1.toml").write_text(GOOD)
    started: list[NodeConfiguration] = []

    async def run_node(configuration: NodeConfiguration, start_wait_s: float) -> int:
        started.append(configuration)
        if configuration.node.log_level == "error":
            raise StorageFull("no room")
        return 8

    monkeypatch.setattr("fencepost.cli.commands.processes.node.run_node", run_node)
    config = ("node", "start", "--config", f"{tmp_path}/n1.toml")
    assert run(*config, "--set", "raft.heartbeat=20ms").exit_code == 8
    assert started[0].raft.heartbeat_ns == 20_000_000
    result = run(*config, "--set", "node.log_level=error")
    assert (result.exit_code, "error STORAGE_FULL: no room" in result.stderr) == (1, True)
    assert run("node", "start", FENCEPOST_CONFIG=f"{tmp_path}/n1.toml").exit_code == 8


def test_check_config_takes_its_file_as_node_start_does(tmp_path):
    path = tmp_path / "n1.toml"
    path.write_text(GOOD)
    check, file = ("node", "check-config"), str(path)
    accepted = (
        run(*check, "--config", file),
        run(*check, FENCEPOST_CONFIG=file),
        run(*check, file, FENCEPOST_CONFIG="x"),
    )
    assert [(each.exit_code, each.stdout.splitlines()[0]) for each in accepted] == [(0, f"{path}: ok")] * 3
    for refused in (run(*check), run(*check, file, "--config", "other.toml")):
        assert (refused.exit_code, "give one file" in refused.stderr) == (2, True)


def test_check_config_accepts_a_valid_file_and_reports_mistakes(tmp_path: Path) -> None:
    path = tmp_path / "n1.toml"
    path.write_text(GOOD + LEDGER)
    result = run("node", "check-config", str(path))
    assert (result.exit_code, result.stdout.splitlines()[0]) == (0, f"{path}: ok")
    assert "credit.sql: not checked, because no schema is declared (no such table: entries)" in result.stderr
    schema = 'schema = "CREATE TABLE entries(account, cents)"\npath ='
    path.write_text(GOOD + LEDGER.replace("path =", schema))
    result = run("node", "check-config", str(path))
    assert result.exit_code == 2
    assert "resources.ledger.schema: table entries already exists (it is run at every start" in result.stderr
    path.write_text(GOOD + LEDGER.replace("path =", schema.replace("TABLE", "TABLE IF NOT EXISTS")))
    code, body = run_json("node", "check-config", str(path))
    assert (code, body["voters"], body["resources"]["ledger"]["effects"]) == (0, ["n1", "n2", "n3"], ["credit"])
    path.write_text(path.read_text().replace("INSERT INTO entries", "INSERT INTO entry"))
    assert "credit.sql: no such table: entry" in run("node", "check-config", str(path)).stderr
    assert "n1.toml:11: x: unknown section" in _check(path, GOOD + "[x]\n")


def _check(path: Path, text: str) -> str:
    path.write_text(text)
    return run("node", "check-config", str(path)).stderr


def test_cluster_init_writes_what_node_start_reads(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    nodes = "n1=127.0.0.1:7001,n2=127.0.0.1:7002,n3.eu=[::1]:7003"
    result = run("cluster", "init", "--nodes", nodes, "--out", "my cluster")
    assert result.exit_code == 0
    starts = [line.strip() for line in result.stdout.splitlines() if "node start" in line]
    assert starts[0] == "fencepost node start --config 'my cluster/n1.toml'"
    ids = set()
    for line in starts:
        code, body = run_json("node", "check-config", shlex.split(line)[-1])
        assert (code, body["voters"]) == (0, ["n1", "n2", "n3.eu"])
        ids.add(body["cluster"])
    assert len(ids) == 1
    found = resolve({}, {}, tmp_path / "my cluster")
    assert (found.endpoints, {found.cluster_id}) == (("127.0.0.1:7101", "127.0.0.1:7102", "[::1]:7103"), ids)
    before = {path: path.read_bytes() for path in (tmp_path / "my cluster").iterdir()}
    result = run("cluster", "init", "--nodes", nodes, "--out", "my cluster")
    assert (result.exit_code, "exist; nothing was written" in result.stderr) == (2, True)
    assert {path: path.read_bytes() for path in (tmp_path / "my cluster").iterdir()} == before


@pytest.mark.parametrize("flag", ["--resources", "--definitions"])
@pytest.mark.parametrize("log", [[], ["--log"]])
def test_cluster_init_takes_deliveries_and_warns_if_they_have_no_log(tmp_path: Path, flag: str, log: list[str]) -> None:
    (tmp_path / "shared.toml").write_text(f'{LEDGER}[deliveries.books]\nresource = "ledger"\neffect = "credit"\n')
    init = ("cluster", "init", "--nodes", "n1=127.0.0.1:7001", "--out", str(tmp_path), *log)
    assert ("deliveries need a log" in run(*init, flag, str(tmp_path / "shared.toml")).stderr) == (not log)
    checked = run("node", "check-config", "--strict", str(tmp_path / "n1.toml"))
    shown = "ledger.credit" in checked.stdout and "n1/records.db" in checked.stdout
    assert (checked.exit_code, shown) == ((0, True) if log else (2, False))


@pytest.mark.parametrize(
    ("text", "says"),
    [
        (GOOD, "holds 'cluster', 'node', 'peers' besides 'resources'"),
        ("path = 'x.db'\n", "holds 'path' besides 'resources'"),
        ("[resources.x\n", "is not TOML"),
    ],
)
def test_cluster_init_accepts_only_resource_definitions(tmp_path: Path, text: str, says: str) -> None:
    """Passing a node's whole configuration file as the definitions is refused: the generated files would be invalid."""
    (tmp_path / "resources.toml").write_text(text)
    init = ("cluster", "init", "--nodes", "n1=127.0.0.1:7001", "--out", str(tmp_path / "out"))
    result = run(*init, "--resources", str(tmp_path / "resources.toml"))
    assert result.exit_code == 2
    assert says in result.stderr
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize("host", ["0.0.0.0", "[::]"])
def test_cluster_init_refuses_an_address_that_cannot_be_dialled(tmp_path: Path, host: str) -> None:
    result = run("cluster", "init", "--nodes", f"n1={host}:7001", "--out", str(tmp_path / "out"))
    assert result.exit_code == 2
    assert f"n1={host}:7001: the other nodes cannot dial that" in result.stderr


def test_cluster_init_http_serves_the_page_without_tls(tmp_path: Path) -> None:
    init = ("cluster", "init", "--http", "--out", str(tmp_path), "--nodes")
    assert "127.0.0.1:7201 is already an address of n1" in run(*init, "n1=127.0.0.1:7001,n2=127.0.0.1:7201").stderr
    assert "http://127.0.0.1:7201/" in run(*init, "n1=127.0.0.1:7001,n2=127.0.0.1:7002").stdout
    configuration = load(tmp_path / "n2.toml")
    assert (configuration.node.http, configuration.tls.enabled) == ("127.0.0.1:7202", False)


def test_cluster_init_names_each_bad_node(tmp_path: Path) -> None:
    nodes = "n1=127.0.0.1:7001,n1=127.0.0.1:1,n2=127.0.0.1:7101,n3=x,,n4=h:65500,fencepost=h:1"
    result = run("cluster", "init", "--nodes", nodes, "--out", f"{tmp_path}/c")
    assert result.exit_code == 2
    assert [line.strip() for line in result.stderr.splitlines()[1:]] == [
        "n1=127.0.0.1:1: the id is taken",
        "n2=127.0.0.1:7101: 127.0.0.1:7101 is already an address of n1",
        'n3=x: "x" is not an address such as "127.0.0.1:7001" or "[::1]:7001"',
        "(empty): write ID=HOST:PORT",
        "n4=h:65500: port '65600' of \"h:65600\" is not a number from 1 to 65535",
        "fencepost=h:1: the id would name the client file",
        "see: fencepost explain USAGE",
    ]
    assert not (tmp_path / "c").exists()


@pytest.mark.scenario("S57")
def test_check_config_notices_another_nodes_data_directory(tmp_path: Path) -> None:
    """The mismatch is reported without starting a node."""
    path = tmp_path / "n1.toml"
    path.write_text(GOOD)
    mine = tomllib.loads(GOOD)
    directory = tmp_path / mine["node"]["data_dir"]
    cluster_id, node_id = mine["cluster"]["id"], mine["node"]["id"]
    DataDirectory.open(directory, cluster_id=cluster_id, node_id=node_id, voters=("n1", "n2", "n3")).close()
    assert run("node", "check-config", str(path)).exit_code == 0
    result = run("node", "check-config", str(path), "--set", "cluster.id=other")
    assert result.exit_code == 2
    assert f"belongs to node {node_id} of cluster {cluster_id}" in result.stderr
    assert f"this file is for node {node_id} of cluster other" in result.stderr
    (directory / "identity").write_bytes(b"nothing of ours")
    assert "node.data_dir: " in run("node", "check-config", str(path)).stderr


def test_node_init_makes_a_directory_once_which_then_opens_without_bootstrap(tmp_path: Path) -> None:
    (tmp_path / "n1.toml").write_text(GOOD)
    configuration = load(tmp_path / "n1.toml")
    path, names = configuration.node.data_dir, {"cluster_id": configuration.cluster.id, "node_id": "n1"}
    with pytest.raises(DirectoryEmpty):
        DataDirectory.open(path, **names, voters=(), may_format=False)
    assert not path.exists()
    init = ("node", "init", "--config", f"{tmp_path}/n1.toml")
    code, body = run_json(*init)
    again = run(*init)
    assert (code, again.exit_code, "DIRECTORY_OCCUPIED" in again.stderr) == (0, 2, True)
    directory = DataDirectory.open(path, **names, voters=(), may_format=False)
    directory.close()
    assert (directory.instance_id, directory.voters, directory.boot) == (body["instance_id"], ("n1", "n2", "n3"), 1)
