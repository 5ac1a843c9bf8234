"""The gates of a rolling restart and of a removal, while voters have no usable state."""

import json
import threading

import pytest

from fencepost import SqliteMachine
from fencepost.api.credentials import CreateToken
from fencepost.base.principal import make_token, token_hash

from ..embedded.notes import SCHEMA, first, propose, write
from ..embedded.upgrades import V1, Fleet, cli
from ..waiting import eventually_async
from .running import run

pytestmark = pytest.mark.slow
CHECK = ("check", "quorum-critical")
UNCOUNTED = "n1 does not count, because it has no usable state: "


class Failing(V1):
    def apply(self, index: int, term: int, command: str) -> int:
        raise KeyError(command)


async def reported(fleet: Fleet, *names: str, leaders: tuple[str, ...]) -> None:
    """Wait until one of ``leaders`` leads, and knows that ``names`` are stalled or lag."""
    async with fleet.client() as client:

        async def look():
            status = await client.status()
            stalled = {each.message.split()[0] for each in status.findings if each.cause == "node-stalled"}
            return status.confirmed and status.node_id in leaders and stalled == set(names)

        await eventually_async(look, what=f"reports of {names}")


async def test_the_only_voter_with_a_state_is_needed(tmp_path):
    token = make_token("reader", bytes(32))
    (tmp_path / "token").write_text(token)
    reader = ("--token-file", tmp_path / "token")
    async with Fleet(Failing, Failing, V1, folder=tmp_path / "nodes", election_timeout_s=1) as fleet:
        await fleet.transfer_leadership("n3")
        async with fleet.client() as client:
            await client.ask(CreateToken("reader", token_hash(token), ["read"]))
        await cli(fleet, "wait", "--for", f"applied={fleet.nodes['n3'].status.applied_index}")
        await fleet.nodes["n3"].propose("a")
        await reported(fleet, "n1", "n2", leaders=("n3",))
        body, _ = json.JSONDecoder().raw_decode(await cli(fleet, *reader, *CHECK, "n3", "-o", "json", exits=8))
        assert (body["items"][0]["left"], list(body["stateless"])) == ([], ["n1", "n2"])
        await cli(fleet, *reader, *CHECK, "n1")  # Its program must be replaceable.
        for condition in ("node=n1:caught-up", "applied=1"):
            assert UNCOUNTED in await cli(fleet, *reader, "wait", "--for", condition, "--timeout", "2s", exits=8)

        await fleet.stop("n3", hand_over=False)
        await reported(fleet, "n1", "n2", leaders=("n1", "n2"))
        assert UNCOUNTED in await cli(fleet, *reader, *CHECK, "n3", exits=8)
        assert UNCOUNTED in await cli(fleet, "member", "remove", "n3", "--dry-run")
        await fleet.start("n3")
        await cli(fleet, *reader, "wait", "--for", "node=n3:caught-up")


async def test_a_voter_that_only_lags_counts(tmp_path):
    released = threading.Event()

    def hang(db, context, text: str) -> None:
        released.wait(60)
        write(db, context, text)

    def slow(path):
        return SqliteMachine(path, schema=SCHEMA, apply=hang, apply_on="all")

    async with Fleet(slow, first, first, on_disk=True, folder=tmp_path) as fleet:
        try:
            await fleet.transfer_leadership("n3")
            await propose(fleet, "a")
            await reported(fleet, "n1", leaders=("n2", "n3"))
            assert "2 of 3 without it" in await cli(fleet, *CHECK, "n3")
        finally:
            released.set()


def test_one_voter_without_a_state_uses_up_the_tolerance(trio):
    finding = {"subject": "cluster", "name": "c", "severity": "degraded", "cause": "node-stalled"}
    trio.tap.rewrite["status"] = lambda body: body | {"findings": [finding | {"message": "n1 is stalled: damaged"}]}
    for words, exits, text in (
        ((*CHECK, "n3"), 8, "1 of 3 without it"),
        (("member", "remove", "n3", "--dry-run"), 0, "removed permanently"),
    ):
        result = run(*words, "--endpoints", trio.endpoints)
        assert (result.exit_code, text in result.stdout, f"{UNCOUNTED}damaged" in result.stdout) == (exits, True, True)
