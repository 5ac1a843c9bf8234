"""The steps that the command line prints lead from one node of a ``Log`` to two, also after a wrong start."""

import re
import shlex
import sys

import pytest

from fencepost.testing.cluster.local import free_peer_addresses

from ..processes import started
from ..waiting import eventually_async
from .support import fencepost

pytestmark = [pytest.mark.servers, pytest.mark.endure]

PROGRAM = """
import asyncio, sys
from fencepost import Log, Node, SqliteMachine

def note(db, context, text: str) -> None: ...

async def main(file, kind):
    path = file.replace(".toml", ".db")
    async with Node(file, Log(path) if kind == "log" else SqliteMachine(path, schema="", apply=note)) as node:
        await node.stopped()

asyncio.run(main(*sys.argv[1:]))
"""
MISTAKES = {
    "no state machine": ("-m", "fencepost", "node", "start", "--config", "n2.toml"),
    "a SqliteMachine": ("-c", PROGRAM, "n2.toml", "sqlite"),
}


@pytest.mark.parametrize(
    ("mistake", "is_late"), [(None, False), ("no state machine", False), *((each, True) for each in MISTAKES)]
)
async def test_the_printed_steps_end_with_two_voters(tmp_path, mistake, is_late):
    async def run(line, *, works=True):
        ran = await fencepost(*shlex.split(line.removeprefix("fencepost ")), cwd=tmp_path)
        print(f"$ {line}\n{ran.stdout}{ran.stderr}")
        assert (ran.code == 0) == works, ran
        return ran.stdout + ran.stderr

    def python(name, *words):
        return started([sys.executable, *words], cwd=tmp_path, log=tmp_path / f"{name}.log")

    def last_command(text):
        return re.findall(r"  (fencepost member .*)", text)[-1]

    async def has_logged(text):
        await eventually_async(lambda: text in (tmp_path / "n2.log").read_text())

    addresses = free_peer_addresses(["n1", "n2"])
    await run(f"cluster init --nodes n1={addresses['n1']} --out .")
    with python("n1", "-c", PROGRAM, "n1.toml", "log"):
        await run("wait --for ready --timeout 30s")
        await run("record append first")
        steps = await run(f"member config n2 {addresses['n2']} --like n1.toml --out n2.toml")
        assert "node start" not in steps
        assert "start your own program with this file, as Node('n2.toml', ...)" in steps
        if mistake:
            if is_late:
                steps = await run(f"{last_command(steps)} --timeout 2s", works=False)
            with python("n2", *MISTAKES[mistake]):
                why = f"n2 was started with {mistake}, and the cluster runs a Log"
                await has_logged(why)
                steps = await run(last_command(steps), works=False)
                assert why in steps
                assert "stop n2, and start the cluster's program in its place" in steps
                await run("record append meanwhile")
            if "without the files of the other machine" in steps:
                for path in tmp_path.glob("n2.db*"):
                    path.unlink()
        with python("n2", "-c", PROGRAM, "n2.toml", "log"):
            assert re.search("voters +n1 n2", await run(last_command(steps)))
            await run("cluster transfer-leader n2")
            await run("record append last")
