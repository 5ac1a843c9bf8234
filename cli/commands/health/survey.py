"""Asks the endpoints for their status, and then the members that they name."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from ....api.members import ListMembers
from ....api.remedies import with_direct_remedies
from ....api.status import GetStatus
from ....base.errors import FencepostError
from ....client.api import Client
from ....client.settings import ClientSettings
from ....raft.reports import Consistency
from ...app import Session
from .cluster_view import Answer, ClusterView
lazy from ....server.config.cluster_files import client_address

STATUS_TIMEOUT_S = 2.0
"""The time limit for asking all nodes for their status, so that a frozen node does not use up ``--timeout``."""
GLANCE_S = 0.5
"""The time limit for a question whose answer is not essential."""
_HEAD_START_S = 0.25
"""How long the endpoints have to answer, before the members that are still missing are asked at their own addresses."""

Look = Callable[[], Awaitable[ClusterView]]


def view_of(session: Session, *, probing: bool = False) -> ClusterView:
    """A survey within ``--timeout``, from synchronous code."""
    limit_s = session.settings.timeout_s(STATUS_TIMEOUT_S)
    return session.run(lambda client: survey(client, session.settings, limit_s, probing=probing))


async def survey(client: Client, settings: ClientSettings, limit_s: float, *, probing: bool = False) -> ClusterView:
    """Ask all nodes within ``limit_s``.

    A probe must be quick even if the members' own addresses cannot be reached from here. So with ``probing``, a single
    endpoint stands for that node alone, and otherwise the members that are not endpoints get :data:`GLANCE_S`.

    Do not let ``client`` look for the leader afterwards. From here, a member's address may lead to another cluster.
    """
    now = asyncio.get_running_loop().time
    deadline = now() + limit_s
    answers: dict[str, Answer] = {}

    async def ask(address: str, within_s: float) -> None:
        try:
            answers[address] = with_direct_remedies(await client.ask(GetStatus(), endpoint=address, timeout_s=within_s))
        except FencepostError as error:
            answers[address] = error

    def view(usual: dict[str, str] | None = None) -> ClusterView:
        return ClusterView(answers, settings.endpoints, usual=usual, guessed="endpoints" not in settings.sources)

    asking = {address: asyncio.create_task(ask(address, limit_s)) for address in settings.endpoints}
    alone = probing and len(settings.endpoints) == 1
    try:
        # A member that has answered at one address is not awaited at another.
        while wanted := [at for at in (*settings.endpoints, *(() if alone else view().unasked())) if at not in answers]:
            left_s = min(max(round(deadline - now(), 1), 0.1), GLANCE_S if probing else limit_s)
            asking |= {at: asyncio.create_task(ask(at, left_s)) for at in wanted if at not in asking}
            await asyncio.wait([asking[at] for at in wanted], timeout=min(_HEAD_START_S, limit_s / 4))
            for task in asking.values():
                if task.done():
                    task.result()  # A bug must end the loop.
    finally:
        for task in asking.values():
            task.cancel()
        await asyncio.wait(asking.values())
    found = view()
    if any(not each.node for each in found.nodes) and any(not each.address for each in found.nodes):
        return view(await _usual_addresses(client, found))
    return found


async def _usual_addresses(client: Client, view: ClusterView) -> dict[str, str]:
    """Nodes learn each other's client addresses only when they connect, but the log has the peer addresses."""
    usual = {}
    address = next(at for at, each in view.answers.items() if each is view.newest)
    with suppress(FencepostError):
        listing = await client.ask(ListMembers(consistency=Consistency.STALE), endpoint=address, timeout_s=GLANCE_S)
        for member in listing.members:
            with suppress(ValueError):
                usual[member.node] = client_address(member.address)
    return usual
