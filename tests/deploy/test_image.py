"""Follows the Compose recipe of deploy/README.md with the built image. `.ci/image` builds it and runs this file."""

import json
import os
import re
import shutil
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from ..cli.running import environment
from ..processes import start_process
from ..waiting import eventually
from .compose import Compose
from .files import DEPLOY, tool

pytestmark = pytest.mark.endure

UID = 1234
RESOURCES = """
[resources.inbox]
kind = "sqlite"
path = "/inbox/inbox.db"
schema = "CREATE TABLE IF NOT EXISTS deliveries(id TEXT, body TEXT)"
effects.store = {sql = "INSERT INTO deliveries VALUES (:delivery, :payload)", think = "20ms"}
"""


def follow(steps, compose):
    # The shell expands loops and variables. It prints the lines for Compose, and runs the others itself.
    docker = 'docker() { if [ "$1" = compose ]; then echo "compose: ${*:2}"; fi; }\n'
    env = environment() | {"PATH": f"{sys.prefix}/bin:{os.environ['PATH']}"}
    for line in steps.replace("\\\n", "").splitlines():
        printed = tool("bash", "-ec", docker + line, env=env)
        tool("chown", "--recursive", str(UID), "cluster")
        for each in re.findall(r"^compose: (.*)", printed, re.MULTILINE):
            compose(each)


def stored():
    with closing(sqlite3.connect("inbox/inbox.db", timeout=30)) as db:
        return [(key, json.loads(body)) for key, body in db.execute("SELECT id, body FROM deliveries ORDER BY id")]


def deliveries():
    """Real webhooks if they are at hand, so that the image is also tested where they are not."""
    if folder := os.environ.get("FENCEPOST_DATA"):
        return Path(folder, "webhooks.jsonl").read_bytes().splitlines(True)
    return [b'{"delivery": "made-up-%d"}\n' % number for number in range(300)]


@pytest.mark.skipif("IMAGE_BUILDAH" not in os.environ, reason="the image is built and tested by .ci/image")
def test_three_containers_store_each_row_once_through_a_failover_and_replace_a_node(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    section = (DEPLOY / "README.md").read_text().split("## Compose\n")[1].split("\n## ")[0]
    found, replace = re.findall(r"```text\n(.*?)```", section, re.DOTALL)
    shutil.copy(DEPLOY / "compose.yaml", ".")
    Path("resources.toml").write_text(RESOURCES)
    Path("inbox").mkdir()
    shutil.chown("inbox", UID)
    lines = deliveries()
    half = len(lines) // 2
    with ExitStack() as stack:
        compose = Compose(os.environ["IMAGE_BUILDAH"].split(), UID, stack, ["./inbox:/inbox"])
        follow(found, compose)
        leader = json.loads(compose("run cli status -o json"))["leader"]["node"]
        words = "cli submit inbox store --bulk - --id-field delivery --window 4 --timeout 120s -o json"
        with start_process(compose.one_off(words.split()), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as bulk:
            bulk.stdin.writelines(lines[: half + 50])
            bulk.stdin.flush()
            eventually(lambda: len(stored()) >= half, within_s=120, what="half of the rows")
            compose.kill(leader)
            summary = json.loads(bulk.communicate(b"".join(lines[half + 50 :]), timeout=240)[0])
        assert (bulk.returncode, summary["done"] + summary["replayed"]) == (0, len(lines))
        assert json.loads(compose("run cli status -o json"))["leader"]["node"] != leader
        assert stored() == sorted({row["delivery"]: row for row in map(json.loads, lines)}.items())

        compose("up --wait")
        follow(replace, compose)
        compose.kill("n1")  # From now on, nothing is committed without the new node.
        assert sorted(compose.nodes) == ["n3", "n4"]
        assert "succeeded" in compose("""run cli submit inbox store '{"delivery": "last"}' --timeout 120s""")
