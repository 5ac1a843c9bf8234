"""No value in a request that reaches the log stops a node, now or at its next start."""

import itertools
import math
from contextlib import suppress

import pytest

from fencepost import Command, FencepostError, Outbox, Retry, Retryable, Wait
from fencepost.testing import Cluster, simulate

from .support import Add, Counters

ODD = [None, True, -1, 0, 2**63, 2**64 - 1, math.nan, 1e308, "", "\0", "é" * 70_000, b"\xff", [], [[]], {"a": b"\xff"}]


def variants(value):
    """Yield copies of ``value``, in each of which one part is replaced by an unusual value."""
    if isinstance(value, dict):
        yield from ({**value, key: odd} for key, part in value.items() for odd in variants(part))
    else:
        yield from ODD
        if isinstance(value, list):
            for at, part in enumerate(value):
                yield from ([*value[:at], odd, *value[at + 1 :]] for odd in variants(part))


def outbox():
    made = Outbox()
    made.handlers("api", guarantee="keyed", retry=Retry(max_attempts=1))

    @made.effect("refuse", resource="api", payload=dict)
    async def refuse(context, payload) -> None:
        raise Retryable("no")

    return made


async def prepare(client, method, name):
    """Create a command, lease or token in the state that ``method`` needs, and return valid parameters for it."""
    session, lease = name.encode().ljust(16), [1, name, 60_000, "holder", True]
    if method.startswith("command."):
        waits = {"not_before_ns": 2**61} if method == "command.cancel" else {}
        await client.submit(
            Command(name, "api", "refuse", "", b"{}", **waits), wait=Wait.COMMITTED if waits else Wait.DONE
        )
        more = {"command.resolve": {"as": "done", "result": "{}"}, "command.redrive": {"not_applied": True}}
        return {"id": name, "note": "note", "timeout_s": 5, **more.get(method, {})}
    if method == "lease.grant":
        return {"session": session, "leases": [lease]}
    if method in ("lease.checkpoint", "scope.resign"):
        await client.call("lease.grant", {"session": session, "leases": [lease]})
        token = (await client.call("scope.get", {"scope": name}))["token"]
        checkpoint = {"session": session, "lease": 1, "token": token, "sequence": 1, "data": b"x"}
        return checkpoint if method == "lease.checkpoint" else {"scope": name, "token": token}
    return {
        "token.create": {"name": name, "sha256": "0" * 64, "roles": ["read"]},
        "cert.revoke": {"serial": "AB"},
        "member.add": {"node": name, "address": f"{name}:1", "learner": True},
    }[method]


@pytest.mark.endure
@pytest.mark.parametrize(
    "method",
    [
        *("command.cancel", "command.redrive", "command.discard", "command.resolve", "lease.grant"),
        *("lease.checkpoint", "scope.resign", "token.create", "cert.revoke", "member.add"),
    ],
)
def test_unusual_values_in_a_request_are_refused_or_applied_without_stopping_the_node(method):
    async def main():
        cluster = Cluster(1, machine=Counters, outbox=outbox, snapshot_entries=40)
        async with cluster, cluster.client(timeout_s=60) as client:
            await cluster.leader()
            await client.call(method, await prepare(client, method, "valid"), leader=True)
            for number in itertools.count():
                valid = await prepare(client, method, f"case-{number}")
                if (odd := next(itertools.islice(variants(valid), number, None), None)) is None:
                    break
                with suppress(FencepostError):
                    await client.call(method, odd, idempotent=False)
                assert cluster.nodes["n1"].status.role == "leader", str(odd)[:300]
            await cluster.restart()
            assert (await cluster.nodes["n1"].propose(Add("a", 1))).result == 1

    simulate(main())
