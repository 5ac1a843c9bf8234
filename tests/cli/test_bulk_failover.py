"""After a failover, only the lines that the cluster had before the run count as replayed."""

import asyncio
import json
from contextlib import suppress

import pytest

from fencepost import Client, Command, Wait
from fencepost.base.errors import NotFound
from fencepost.cli.replays import OwnRepeats
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.outbox.requests import Answer, AnswerStatus

from ..transport.world import FakeNode, answer, silent
from ..waiting import eventually_async
from .bulk_helpers import counts, write
from .nodes import LEDGER
from .running import run_json, start


@pytest.mark.slow
async def test_a_run_tells_its_own_lines_from_earlier_ones_after_the_leader_is_killed(tmp_path):
    rows = [{"id": f"row-{number}"} for number in range(30)]
    async with LocalCluster(tmp_path / "cluster", definitions=LEDGER) as cluster:
        cluster.start()
        leader = await cluster.ready()
        async with Client(list(cluster.endpoints.values())) as client:
            await client.call("resource.pause", {"name": "ledger"}, leader=True)
            for row in rows[:10]:
                await client.submit(Command(row["id"], "ledger", "credit", payload=row), wait=Wait.COMMITTED)
            source = write(tmp_path / "rows", [*rows, rows[20], {"id": "last"}])
            process = start(
                "submit", "ledger", "credit", "--bulk", source, "-o", "json", "--endpoints", ",".join(client.endpoints)
            )

            async def has_all():
                with suppress(NotFound):
                    return await client.get("last")

            await eventually_async(has_all, within_s=30, what="all lines are committed")
            cluster.kill(leader["node_id"])
            await client.call("resource.resume", {"name": "ledger"}, leader=True)
            stdout, _ = await asyncio.to_thread(process.communicate, timeout=60)
    assert (process.returncode, counts(json.loads(stdout))) == (0, {"done": 21, "replayed": 11})


class Scripted:
    """Answers each submission with the next index, `replayed`, and whether that may be due to a repeat."""

    def __init__(self, last_index, answers):
        self.answers, self.submitter = iter(answers), OwnRepeats(self, last_index)

    async def submit(self, command, wait):
        index, replayed, is_unsure = next(self.answers)
        if is_unsure:
            self.submitter.note_unsure(command.operation_id)
        return Answer(0, AnswerStatus.DONE, index, 1, replayed, "succeeded", b"", "", "")


@pytest.mark.parametrize(
    ("last_index", "answers", "replayed"),
    [
        pytest.param(10, [(11, True, True)], False, id="own"),
        pytest.param(10, [(10, True, True)], True, id="earlier run"),
        pytest.param(10, [(11, True, False)], True, id="concurrent run"),
        pytest.param(10, [(11, False, False), (11, True, True)], True, id="earlier line"),
        pytest.param(0, [(5, True, False), (6, True, True)], True, id="start of the log unknown"),
        pytest.param(0, [(5, False, False), (6, True, True)], False, id="start shown by a new command"),
    ],
)
async def test_a_replay_is_the_lines_own_only_if_it_was_sent_again_and_its_entry_is_new(last_index, answers, replayed):
    submitter = Scripted(last_index, answers).submitter
    found = [await submitter.submit(Command("a", "ledger", "credit"), wait=Wait.DONE) for _ in answers]
    assert found[-1].replayed == replayed


@pytest.mark.parametrize(("flags", "replayed"), [((), False), (("--id", "chosen"), True)])
async def test_a_single_command_with_a_generated_id_is_never_a_replay(flags, replayed):
    def loses_the_outcome(node, connection, request):
        silent(node, connection, request)
        return answer(request, AnswerStatus.UNKNOWN, "OUTCOME_UNKNOWN")

    async with FakeNode() as node:
        node.once = [loses_the_outcome]
        code, body = await asyncio.to_thread(
            run_json, "submit", "ledger", "credit", "--allow-undefined", "{}", *flags, "--endpoints", node.address
        )
    assert (code, body["replayed"], len(node.submissions)) == (0, replayed, 2)
