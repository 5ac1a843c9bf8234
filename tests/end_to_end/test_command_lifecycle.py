"""Takes commands through their lifecycle from the command line, on real processes and across two failovers."""

import asyncio
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.testing.cluster.local import node_command

from ..cli.running import run
from ..ledger import sqlite_ledger
from ..waiting import eventually_async
from .support import CAMPAIGNS_FIRST, STEADY, fencepost

pytestmark = [pytest.mark.slow, pytest.mark.servers]

BANK = '''
"""A bank that is down while there is a file `down`, and never answers about what is named in a file `hang`."""
import asyncio
from pathlib import Path
from fencepost import EffectContext, Permanent, Retryable

HERE = Path(__file__).parent

async def pay(context: EffectContext, payload: object) -> dict[str, int]:
    if (HERE / "down").exists():
        raise Retryable("503")
    with (HERE / "calls").open("a") as calls:
        calls.write(f"{context.operation_id}\\n")
    if (HERE / "hang").exists() and context.operation_id in (HERE / "hang").read_text().split():
        await asyncio.sleep(600)
    return {"attempt": context.attempt}

async def charge(context: EffectContext, final: bool) -> None:
    if context.attempt == 1:
        raise TimeoutError("HTTP 503")
    raise Permanent("declined", final=final)
'''
RESOURCES = f"""{sqlite_ledger()}
[resources.bank]
kind = "python"
handler = "bank:pay"
guarantee = "naked"
allow_duplicates = true
max_attempts = 2
backoff = "20ms"
on_dead = "block"
effects.pay = {{}}
[resources.cards]
kind = "python"
handler = "bank:charge"
guarantee = "keyed"
backoff = "20ms"
effects.charge = {{}}
"""


class Shell:
    """Runs command lines against a cluster. They run in this process, because a subprocess for each would be slow."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self._context = str(cluster.folder / "fencepost.toml")

    async def types(self, *words: str, code: int = 0) -> dict[str, Any]:
        """Run a command line and return its JSON output, or its JSON error if ``code`` is not 0."""
        result = await asyncio.to_thread(run, *words, "-o", "json", FENCEPOST_CONTEXT=self._context)
        assert result.exit_code == code, f"{words}\n{result.stdout}{result.stderr}"
        if code == 0:
            body: dict[str, Any] = json.loads(result.stdout)
            return body
        documents = [json.loads(line) for line in result.stderr.splitlines()]
        return next(dict(each["error"]) for each in documents if each["kind"] == "Error")

    async def pays(self, name: str, *more: str) -> None:
        await self.types("submit", "bank", "pay", "{}", "--id", name, "--wait", "committed", *more)

    async def shows(self, name: str) -> dict[str, Any]:
        """Return the command and its history, without the ``read`` field, which changes between calls."""
        body = await self.types("command", "show", name, "--history")
        return {key: value for key, value in body.items() if key != "read"}

    async def until_it_is(self, name: str, state: str) -> None:
        await self.types("wait", "--for", f"command={name}:{state}")

    async def lists(self, state: str) -> list[str]:
        body = await self.types("command", "list", "--state", state)
        return [each["id"] for each in body["items"]]

    async def loses_its_leader(self) -> str:
        """Kill the leader, wait for a new one, restart the old one, and return its name."""
        leader: str = (await self.cluster.all_ready())["node_id"]
        self.cluster.kill(leader)
        await self.cluster.ready(besides=[leader])
        self.cluster.start(leader)
        return leader


def states(shown: dict[str, Any]) -> list[str]:
    return [step["state"] for step in shown["history"]]


@pytest.mark.scenario("S50", "S51", "S52")
@pytest.mark.requirement(131)
@pytest.mark.endure
async def test_command_lifecycle_survives_two_failovers(
    make_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    (tmp_path / "bank.py").write_text(BANK)
    down, hang, calls = (tmp_path / name for name in ("down", "hang", "calls"))
    finds_bank = f"import sys; sys.path.insert(0, {str(tmp_path)!r})"
    cluster = make_cluster(
        definitions=STEADY + RESOURCES,
        command=node_command(finds_bank),
        commands={"n1": node_command(finds_bank + CAMPAIGNS_FIRST)},
    )
    cluster.start()
    await cluster.ready()
    shell = Shell(cluster)

    # While the bank is down, the first command of a lane becomes a dead letter and blocks the lane.
    down.touch()
    await shell.pays("p1", "--lane", "k")
    await shell.pays("p2", "--lane", "k")
    await shell.pays("p3", "--lane", "other")
    for name in ("soon", "never"):
        await shell.pays(name, "--not-before", "+1h", "--deadline", "+2h")
    # Lane k is blocked, so this command's deadline passes before its first attempt.
    await shell.pays("late", "--lane", "k", "--deadline", "+300ms")
    await shell.until_it_is("p1", "dead")
    await shell.until_it_is("p3", "dead")
    await shell.until_it_is("late", "dead")
    before = {name: await shell.shows(name) for name in ("p1", "p2", "soon")}
    assert states(before["p1"]) == ["committed", "dispatched", "retry-wait", "dispatched", "dead"]
    assert (before["p1"]["attempt"], before["p1"]["failures"], before["p2"]["state"]) == (2, 2, "committed")
    assert before["soon"]["waiting_reason"] == "its not-before time has not been reached"
    assert (await shell.shows("late"))["attempt"] == 0
    cancelled = await shell.types("command", "cancel", "never", "--note", "ordered twice")
    assert (cancelled["did"], cancelled["definite"], cancelled["state"]) == ("cancelled", True, "cancelled")

    # The states of the commands and lanes checked above survive a failover.
    await shell.loses_its_leader()
    assert {name: await shell.shows(name) for name in before} == before
    assert await shell.lists("dead") == ["p1", "p3", "late"]
    assert await shell.lists("cancelled") == ["never"]
    assert await shell.lists("committed") == ["p2", "soon"]

    # The bank is back. A redriven command keeps its id, its attempt count and its place in its lane.
    down.unlink()
    discarded = await shell.types("command", "discard", "p3", "--note", "paid in cash")
    assert (discarded["did"], discarded["state"]) == ("discarded", "failed")
    assert (await shell.types("command", "redrive", "p3", code=6))["code"] == "WRONG_STATE"
    await shell.types("command", "discard", "late")
    await shell.types("command", "redrive", "p1", "--note", "the bank is back")
    await shell.until_it_is("p1", "succeeded")
    await shell.until_it_is("p2", "succeeded")
    redriven = await shell.shows("p1")
    assert (redriven["attempt"], redriven["result"]) == (3, {"attempt": 3})
    assert states(redriven)[-3:] == ["committed", "dispatched", "succeeded"]
    assert "the bank is back" in [step["note"] for step in redriven["history"]][-3]
    assert calls.read_text().split() == ["p1", "p2"]
    replayed = await shell.types("submit", "bank", "pay", "{}", "--id", "p1", "--lane", "k")
    assert (replayed["replayed"], replayed["state"]) == (True, "succeeded")

    # The bank is called but never answers. After a failover the commands are in doubt until an operator resolves them.
    hang.write_text("p4 p5")
    await shell.pays("p4")
    await shell.pays("p5")
    await eventually_async(lambda: {"p4", "p5"} <= set(calls.read_text().split()), within_s=10, what="the calls")
    asked = await shell.types("command", "cancel", "p5")
    assert (asked["did"], asked["definite"]) == ("requested", False)
    await shell.loses_its_leader()
    await shell.until_it_is("p4", "in-doubt")
    await shell.until_it_is("p5", "in-doubt")
    doubtful = await shell.types("submit", "bank", "pay", "{}", "--id", "p4", code=5)
    assert doubtful["code"] == "OUTCOME_UNKNOWN"
    assert (await shell.types("command", "cancel", "p4", code=6))["code"] == "WRONG_STATE"
    resolved = await shell.types("command", "resolve", "p4", "--as", "done", "--note", "seen in the statement")
    assert (resolved["state"], await shell.lists("in-doubt")) == ("succeeded", ["p5"])
    resolved = await shell.types("command", "resolve", "p5", "--as", "failed", "--note", "not in the statement")
    assert (resolved["state"], await shell.lists("dead")) == ("dead", ["p5"])
    assert sorted(calls.read_text().split()) == ["p1", "p2", "p4", "p5"], "each was called once"

    # A decline after a 503 needs an operator, unless the handler says that it covers the earlier attempt too.
    for name, final, state in (("final", "true", "failed"), ("unsure", "false", "in-doubt")):
        await shell.types("submit", "cards", "charge", final, "--id", name, "--wait", "committed")
        await shell.until_it_is(name, state)
        assert (await shell.shows(name))["attempt"] == 2

    # Finally, the health checks pass and the event list shows the elections.
    await cluster.caught_up(int((await cluster.leader())["commit_index"]))
    context = str(cluster.folder / "fencepost.toml")
    for check in (("ready",), ("live",), ("lag",), ("fences",), ("quorum-critical", "n1")):
        await shell.types("check", *check)
    told = await fencepost("cluster", "events", "-o", "json", "--context", context)
    assert told.code == 0, told.stderr
    elected = [row for row in told.document()["items"] if row["event"] == "elected"]
    assert len(elected) >= 3
    assert {"detect", "elect", "catch-up", "fence"} <= {stage["stage"] for stage in elected[-1]["stages"]}
    status = await shell.types("status")
    assert (status["outbox"]["operations"], status["outbox"]["forgotten"]) == (10, 0)
    assert set((await cluster.stop()).values()) == {0}
