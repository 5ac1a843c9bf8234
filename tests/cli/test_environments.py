"""Configuration files and variables with unusual encodings, names and permissions."""

import os
import shutil

import pytest

from fencepost.base.errors import ConfigurationError
from fencepost.cli.commands.cluster.member_file import shared_tables
from fencepost.client.settings import resolve
from fencepost.server.config.file import load

from ..processes import run_process
from ..server.config_helpers import GOOD, LEDGER
from .running import PROGRAM, environment, run

SCHEMA = "-- Zürich\nCREATE TABLE t(a)\n"
RESOURCES = LEDGER.replace("path =", 'schema = "@schema.sql"\npath =')


@pytest.mark.parametrize(
    ("encoding", "newline"), [("utf-8-sig", "\r\n"), ("utf-16", "\r\n"), ("utf-16-be", "\n"), ("utf-8", "\r")]
)
def test_files_are_read_in_the_encodings_that_editors_save(tmp_path, monkeypatch, encoding, newline):
    monkeypatch.chdir(tmp_path)
    client = '[client]\nendpoints = ["127.0.0.1:9"]\n'
    for name, text in {
        "n.toml": GOOD + RESOURCES,
        "r.toml": RESOURCES,
        "schema.sql": SCHEMA,
        "{c}.toml": client,
    }.items():
        (tmp_path / name).write_text(text, encoding=encoding, newline=newline)
    assert run("cluster", "init", "--nodes", "n1=127.0.0.1:7001", "--out", ".", "--resources", "r.toml").exit_code == 0
    for name in ("n.toml", "n1.toml"):
        assert load(tmp_path / name).resources["ledger"].schema == SCHEMA
    assert shared_tables(tmp_path / "n.toml").strip() == RESOURCES.strip()
    assert resolve({"context": "{c}.toml"}, {}).endpoints == ("127.0.0.1:9",)


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        ("#\n# Zürich\n".encode("latin-1"), "line 2 is not UTF-8"),
        (b'[node]\ndata_dir = "~no-such-user/data"', "home directory"),
    ],
)
def test_an_unusable_file_says_why(tmp_path, data, problem):
    (tmp_path / "n1.toml").write_bytes(data)
    result = run("node", "check-config", str(tmp_path / "n1.toml"))
    assert result.exit_code == 2
    assert problem in result.stderr


@pytest.mark.parametrize("service", ["NODE", "NODE_0", "CLUSTER", "RAFT_HEADLESS"])
def test_service_variables_are_ignored_but_mistaken_settings_are_not(tmp_path, service):
    path = tmp_path / "n1.toml"
    path.write_text(GOOD)
    links = {
        "SERVICE_HOST": "127.0.0.1", "SERVICE_PORT": "80", "SERVICE_PORT_HTTP": "80", "PORT": "tcp://127.0.0.1:80",
        "PORT_80_TCP": "tcp://127.0.0.1:80", "PORT_53_UDP_ADDR": "127.0.0.1", "NAME": "/a/b", "ENV_LANG": "C",
    }  # fmt: skip
    assert load(path, environment={f"FENCEPOST_{service}_{key}": value for key, value in links.items()}) == load(path)
    for key in ("PORT", "NAME"):
        with pytest.raises(ConfigurationError):
            load(path, environment={f"FENCEPOST_{service}_{key}": "7001"})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("unreadable", "has_endpoints", "code"), [(".", True, 0), ("fencepost.toml", True, 0), ("fencepost.toml", False, 2)]
)
def test_an_unreadable_client_file_matters_only_when_it_is_needed(tmp_path, unreadable, has_endpoints, code):
    rights = "-dac_override,-dac_read_search"
    as_user = [] if os.getuid() else ["setpriv", f"--inh-caps={rights}", f"--bounding-set={rights}"]
    if as_user and (not shutil.which("setpriv") or run_process([*as_user, "true"], exits=None).returncode):
        pytest.skip("root ignores file permissions, and setpriv is not usable")
    (tmp_path / "fencepost.toml").write_text("[client]\n")
    command = ["sh", "-c", f'chmod 0 {unreadable} && exec "$@"', "-", *as_user, *PROGRAM, "explain", "NO_LEADER"]
    variables = environment(XDG_CONFIG_HOME=str(tmp_path), FENCEPOST_ENDPOINTS="127.0.0.1:9" * has_endpoints)
    ran = run_process(command, cwd=tmp_path, env=variables, text=False, exits=None)
    tmp_path.chmod(0o700)
    assert ran.returncode == code, ran.stderr
