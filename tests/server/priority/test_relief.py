"""A leader that alone cannot use an effect hands over, on real nodes."""

import sys

import pytest

from fencepost.base.units import SECOND
from fencepost.outbox.requests import Wait
from fencepost.outbox.state.codec import Command
from fencepost.server.priority.relief import Relief
from fencepost.testing import Cluster

from ...waiting import eventually_async

pytestmark = pytest.mark.slow

CONFIG = """
[resources.mail]
kind = "python"
guarantee = "keyed"
activation_timeout = "1s"
effects.send.handler = "mail_handlers:send"
effects.print.handler = "mail_handlers:send"
"""


@pytest.fixture(autouse=True)
def handlers(tmp_path, monkeypatch):
    (tmp_path / "mail_handlers.py").write_text("def send(context, payload): return 1\n")
    monkeypatch.syspath_prepend(tmp_path)
    yield
    sys.modules.pop("mail_handlers", None)


@pytest.mark.parametrize("lacking", [["n1"], ["n1", "n2", "n3"]], ids=["only the leader", "every node"])
async def test_leadership_moves_only_if_another_voter_can_use_the_effect(lacking, caplog):
    cluster = Cluster(config=CONFIG)
    for name in lacking:
        file = cluster.config_file(name)
        file.write_text(file.read_text().replace('print.handler = "mail_handlers', 'print.handler = "not_installed'))
    async with cluster, cluster.client() as client:
        await cluster.transfer_leadership("n1")
        await client.submit(Command("held", "mail", "print", "", b"{}"), wait=Wait.COMMITTED)
        await client.submit(Command("other", "mail", "send", "", b"{}"), wait=Wait.DONE)
        if lacking == ["n1"]:
            assert (await client.get("held", wait=True)).state == "succeeded"
            assert "handing_over_for_effect" in caplog.text
        else:
            loop = cluster.nodes[await cluster.leader()]._started.server.loop
            [relief] = [each for each in loop.executor.observers if isinstance(each, Relief)]
            await eventually_async(lambda: any(at + SECOND < loop.now() for at in relief._due_at.values()))
            assert "handing_over_for_effect" not in caplog.text
