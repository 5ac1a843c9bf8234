"""Runs a node under the systemd unit's restrictions on files and privileges, but without its system call filter."""

import configparser
import shlex
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from fencepost.testing.cluster.local import free_peer_addresses

from ..cli.running import environment
from ..processes import run_process, started
from ..project.tree import ROOT
from ..servers.postgres import postgres, postgres_server
from ..servers.program import memory_path
from ..waiting import eventually
from .files import UNIT, tool

__all__ = ["memory_path", "postgres", "postgres_server"]

pytestmark = [pytest.mark.endure, pytest.mark.servers]

OWN_MOUNTS = ("unshare", "--map-root-user", "--mount", "--propagation", "private", "sh", "-ec")
MOUNTS = {
    ("ProtectSystem", "strict"): """mount --bind "$STATE" "$STATE"; mount --bind "$ETC" "$ETC"
        for each in / "$ETC" "$CHECKOUT"; do mount -o remount,bind,ro "$(findmnt -nfo TARGET -T "$each")"; done""",
    # Hiding the real home directory could hide the interpreter, so the node gets a separate home directory.
    ("ProtectHome", "yes"): 'mount -t tmpfs -o ro,mode=000 none "${HOME%/*}"',
    ("PrivateTmp", "yes"): 'case "$CHECKOUT $PREFIX" in /tmp/*|*" /tmp/"*) ;; *) mount -t tmpfs none /tmp; esac',
}
PRIVILEGES = {
    ("NoNewPrivileges", "yes"): "--no-new-privs",
    ("CapabilityBoundingSet", ""): "--bounding-set=-all --inh-caps=-all",
}
DEFINITIONS = """
[sources.shop]
kind = "postgres"
url = "{url}"
[resources.ledger]
kind = "postgres"
url = "{url}"
effects.credit.sql = "INSERT INTO entries VALUES (:cents)"
"""


def sandbox():
    """Return a command prefix that applies the unit's restrictions."""
    unit = configparser.ConfigParser(strict=False, interpolation=None)
    unit.read(UNIT)
    mounts, flags = (
        [text for (name, value), text in table.items() if unit["Service"].get(name) == value]
        for table in (MOUNTS, PRIVILEGES)
    )
    return [*OWN_MOUNTS, "\n".join([*mounts, f'cd "$STATE"; exec setpriv {" ".join(flags)} "$@"']), "sh"]


def test_a_sandboxed_node_relays_from_postgres_into_postgres(memory_path, postgres):
    if run_process(["sh", "-c", shlex.join([*OWN_MOUNTS, "true"])], exits=None).returncode:
        pytest.skip("cannot create a mount namespace")
    etc, state, home = memory_path / "etc", memory_path / "state", memory_path / "home/fencepost"
    home.mkdir(parents=True)
    state.mkdir()
    places = {"ETC": etc, "STATE": state, "HOME": home, "CHECKOUT": ROOT, "PREFIX": sys.prefix}
    env = environment() | {name: str(path) for name, path in places.items()}
    fencepost, config = str(Path(sys.prefix, "bin/fencepost")), str(etc / "n1.toml")
    with ExitStack() as stack:
        peer = free_peer_addresses(["n1"], reserved=stack)["n1"]
        tool(fencepost, "cluster", "init", "--nodes", f"n1={peer}", "--out", etc, env=env)
        with open(config, "a") as file:
            file.write(DEFINITIONS.format(url=postgres.url))
        tool(*sandbox(), "sh", "-ec", 'touch "$STATE/a"; ! touch "$ETC/a" && ! [ -w / ] && ! ls "$HOME/.."', env=env)
        tool(*sandbox(), fencepost, "source", "init", "shop", "--config", config, env=env)
        postgres.query("""CREATE TABLE entries (cents int);
            INSERT INTO fencepost_outbox (resource, effect, payload) VALUES ('ledger', 'credit', '{"cents": 7}')""")
        env["FENCEPOST_NODE_DATA_DIR"] = str(state / "n1")
        node = stack.enter_context(started([*sandbox(), fencepost, "node", "start", "--config", config], env=env))
        assert eventually(lambda: postgres.query("TABLE entries"), within_s=60, what="the effect") == [(7,)]
        node.terminate()
        assert node.wait(60) == 0
