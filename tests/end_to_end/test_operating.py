"""An operator's commands against real nodes."""

import asyncio
import shutil

import pytest

from fencepost import Node, NodeSettings
from fencepost.outbox.requests import Wait
from fencepost.outbox.state.codec import Command
from fencepost.server.config.cluster_files import client_address
from fencepost.testing.cluster.local import free_peer_addresses, node_command

from ..processes import run_process_async
from ..waiting import eventually_async
from .operator_shell import HANDLER, shell
from .support import LEDGER, credit, fencepost, status_of, steady

MAIL = """
[resources.mail]
kind = "python"
handler = "mailer:send"
guarantee = "naked"
allow_duplicates = true
on_dead = "block"
"""


async def eventually(run, line, text):
    async def look():
        ran = await run(line)
        return ran if text in ran.stdout + ran.stderr else None

    return await eventually_async(look, within_s=60, what=text)


@pytest.mark.endure
async def test_blocked_lanes_are_explained_and_cleared_after_an_outage(make_cluster):
    cluster = make_cluster(nodes=("n1",), **steady(MAIL))
    folder, run = cluster.folder, shell(cluster.folder)
    (folder / "mailer.py").write_text(HANDLER)
    cluster.environment["PYTHONPATH"] += f":{folder}"
    cluster.environment["FENCEPOST_NODE_SERVICE_PORT"] = "7101"
    for path in folder.glob("*.toml"):
        path.write_text(path.read_text(), encoding="utf-16", newline="\r\n")
    cluster.start()
    await cluster.ready()
    commands = [Command(name, "mail", "send", name[-1], b"{}") for name in ("-o a", "b", "c", "d")]
    commands.append(Command("typo", "mail", "snd", "e", b"{}"))
    commands += [Command(f"e{number}", "mail", "send", "e", b"{}") for number in range(510)]  # Needs two pages.
    async with cluster.client() as client:
        await asyncio.gather(*(client.submit(each, wait=Wait.COMMITTED) for each in commands))
    shown = (await eventually(run, "status", "blocked lanes: 5")).stdout
    assert "mail lane 'e', 510 waiting: typo has effect 'snd'" in shown
    assert "mail lane 'a', 0 waiting: -o a is in doubt" in shown
    suggestion = next(line for line in shown.splitlines() if "resolve it" in line and "'-o a'" in line).split(":  ")[1]
    assert "in-doubt" in (await run(suggestion)).stdout

    (folder / "up").mkdir()
    unconfirmed = await run("command cancel --lane e", 2)
    assert "511 matched: 511 cancelled" in (await run(unconfirmed.stderr.splitlines()[-1])).stdout
    await run("command resolve b --as done --note seen --result [98765432109876543.21,36893488147419103232]")
    assert "[98765432109876543.21, 36893488147419103232]" in (await run("command list --lane b -o jsonl")).stdout
    assert "3 resolved" in (await run("command resolve --all --as failed --note unseen --yes")).stdout
    assert "1 discarded" in (await run("command discard --lane c --yes")).stdout
    assert "2 redriven" in (await run("command redrive --resource mail --yes")).stdout
    for name in ("-o a", "d"):
        await run(f"wait --for 'command={name}:succeeded'")
    assert sorted((folder / "up" / "sent").read_text().splitlines()) == ["-o a", "d"]
    assert "blocked lanes" not in (await run("status")).stdout


@pytest.mark.endure
async def test_cli_waits_for_a_node_to_catch_up_and_finds_the_leader_from_one_endpoint(make_cluster):
    cluster = make_cluster(**steady())
    run = shell(cluster.folder)
    cluster.start()
    await cluster.ready()
    await cluster.stop("n2")
    async with cluster.client() as client:
        answer = await client.submit(credit("while-down"))
    assert (await fencepost("wait", "--for", "node=n2:caught-up", "--timeout", "1s", cwd=cluster.folder)).code in (4, 8)
    cluster.start("n2")
    await run("wait --for node=n2:caught-up")
    assert (await status_of(cluster, "n2"))["applied_index"] >= answer.index
    for line in ("wait --for ready", "check ready", "status"):
        assert "UNCONFIRMED" not in (await run(f"{line} --endpoints {cluster.endpoints['n2']}")).stdout


@pytest.mark.endure
@pytest.mark.skipif(not shutil.which("faketime"), reason="faketime is not installed")
async def test_status_names_the_node_with_the_wrong_clock(make_cluster):
    found = (await run_process_async(["faketime", "-m", "now", "printenv", "LD_PRELOAD"])).stdout
    ahead = ("env", f"LD_PRELOAD={found.strip()}", "FAKETIME=+40d", "DONT_FAKE_MONOTONIC=1", *node_command())
    cluster = make_cluster(**steady(""))
    cluster.commands["n3"] = ahead
    cluster.start()
    await cluster.ready()
    await eventually(shell(cluster.folder), "status", "clock skew: n3 is 40.0 days ahead")


@pytest.mark.endure
async def test_operator_releases_a_resource_owned_by_a_deleted_cluster(make_cluster, tmp_path):
    options = steady(LEDGER.replace("ledger.db", str(tmp_path / "ledger.db")))
    old, new = (make_cluster(nodes=("n1",), **options) for _ in range(2))
    old.start()
    await old.ready()
    await old.stop()
    new.start()
    await new.leader()
    run = shell(new.folder)
    await eventually(run, "status", "fencepost resource release ledger")
    await run("resource release ledger", 2)
    for flag, released in (("--dry-run", False), ("--yes", True)):
        body = (await run(f"resource release ledger {flag} -o json")).document()
        assert (body["owner"], body["released"]) == (old.cluster_id, released)
    await run("""submit ledger credit '{"cents": 1}'""")


class Total:
    def __init__(self):
        self.total = 0

    def apply(self, index: int, term: int, command: int) -> int:
        self.total += command
        return self.total

    def snapshot(self):
        return [b"total", str(self.total).encode()]

    def restore(self, chunks):
        self.total = int(list(chunks)[1])


@pytest.mark.endure
async def test_the_backup_of_an_embedded_state_machine_keeps_state_and_ids(tmp_path):
    run, peer = shell(tmp_path), free_peer_addresses(["n1"])["n1"]
    client = client_address(peer)

    def node(name):
        return Node(
            NodeSettings(cluster_id="c", node_id="n1", data_dir=tmp_path / name, peer=peer, client=client), Total()
        )

    async with node("first") as first:
        await first.propose(40, id="a")
        await first.propose(0)
        await run(f"snapshot save online --endpoints {client}")
    assert "own state machine" in (await fencepost("snapshot", "save", "x", "--data-dir", "first", cwd=tmp_path)).stderr
    assert not (tmp_path / "x").exists()
    assert "the application's own" in (await run("snapshot inspect online")).stdout
    await run("snapshot restore online second --node n1")
    async with node("second"):
        for name in "bc":  # Writing the second command also stores the commit index that covers the first.
            await run(f"submit later effect --allow-undefined --id {name} --wait committed --endpoints {client}")
    assert "later" in (await run("log tail --data-dir second")).stdout
    await run("snapshot save offline --data-dir second")
    assert "commands of later" in (await run("snapshot inspect offline")).stdout
    await run("snapshot restore offline third --node n1")
    async with node("third") as third:
        assert (await third.propose(40, id="a")).result == 40
        assert (await third.propose(2)).result == 42
