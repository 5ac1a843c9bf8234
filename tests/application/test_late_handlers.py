"""A handler that returns after its timeout, on a node that is started as an application starts it."""

import asyncio
import json
import queue
import shlex
from contextlib import ExitStack, suppress
from functools import partial

import pytest

from fencepost import EffectContext, Ending, Node, Outbox
from fencepost.server.config.cluster_files import client_address
from fencepost.testing.cluster.local import free_peer_addresses

from .. import waiting
from ..cli.running import run

pytestmark = pytest.mark.slow
eventually = partial(waiting.eventually, within_s=30, what="the expected outcome")


class Mailer:
    """Its handlers wait until the test puts a result into ``answers``."""

    def __init__(self, address):
        self.address, self.outbox, self.answers, self.calls, self.endings = address, Outbox(), queue.Queue(), [], []
        self.outbox.handlers("mail", guarantee="naked", allow_duplicates=True)
        self.outbox.handlers("books", guarantee="keyed")

        @self.outbox.effect(resource="books")
        def note(context: EffectContext, ending: Ending) -> None:
            self.endings.append((ending.command_id, ending.state, ending.result))

        @self.outbox.effect(resource="mail", timeout_s=1, on_end=note)
        def send(context: EffectContext, waits: bool) -> str:
            self.calls.append(context.operation_id)
            return self.answers.get(timeout=60) if waits else "at once"

        @self.outbox.effect(resource="mail", timeout_s=0.1)
        async def persist(context: EffectContext, _: bool) -> str:
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            return "sent all the same"

    def cli(self, line):
        return run(*shlex.split(line), "--endpoints", client_address(self.address))

    def submit(self, name, waits, effect="send"):
        payload = json.dumps(waits)
        assert self.cli(f"submit mail {effect} {payload} --id {name} --lane ada --wait committed").exit_code == 0

    def shown(self, name):
        return json.loads(self.cli(f"command show {name} -o json").stdout)

    def reaches(self, name, state):
        eventually(lambda: self.shown(name)["state"] == state, what=f"{name} in the state {state}")


@pytest.fixture
def mailer(tmp_path):
    with ExitStack() as stack:
        mailer = Mailer(free_peer_addresses(["a"], reserved=stack)["a"])
        stack.enter_context(Node.single(tmp_path, outbox=mailer.outbox, address=mailer.address, http=False))
        stack.callback(mailer.answers.put, "stopped")
        yield mailer


def test_late_success_is_recorded_and_its_lane_goes_on(mailer):
    mailer.submit("first", True)
    mailer.submit("second", False)
    mailer.reaches("first", "in-doubt")
    mailer.answers.put("sent")
    eventually(lambda: {("first", "succeeded", "sent"), ("second", "succeeded", "at once")} <= set(mailer.endings))
    assert mailer.calls == ["first", "second"]
    eventually(lambda: mailer.cli("check health --strict").exit_code == 0)


def test_async_handler_that_survives_its_cancellation_succeeds(mailer):
    mailer.submit("first", True, "persist")
    mailer.reaches("first", "succeeded")
    assert mailer.shown("first")["result"] == "sent all the same"


def test_contradiction_fails_the_strict_check_until_its_remedy_is_followed(mailer):
    mailer.submit("first", True)
    mailer.reaches("first", "in-doubt")
    assert mailer.cli("command resolve first --as failed --note 'not in the outbox'").exit_code == 0
    mailer.answers.put("sent")
    eventually(lambda: mailer.endings[-2:] == [("first", "dead", None), ("first", "succeeded", "sent")])
    eventually(lambda: mailer.cli("check health").exit_code == 0)
    check = mailer.cli("check health --strict")
    assert (check.exit_code, "'first' has taken effect, although it had ended as dead" in check.stdout) == (8, True)
    (finding,) = [each for each in asyncio.run(mailer.outbox.findings()) if each.cause == "contradicted"]
    show, dismiss = (each.partition(";")[0] for each in finding.remedy.split("  fencepost ")[1:])
    assert "contradicted by the late success of attempt 1" in mailer.cli(show).stdout
    assert mailer.cli(dismiss).exit_code == 0
    assert mailer.cli("check health --strict").exit_code == 0
    assert "nothing to dismiss" in mailer.cli(dismiss).stdout
