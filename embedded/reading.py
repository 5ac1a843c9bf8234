"""``Node.read``: gets a read confirmed, runs its query, and tries again until its deadline."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ..base.errors import ConfigurationError, NoLeader, NotLeader
from ..machines.hosts.interface import Answer
from ..raft.node.calls import not_leader
from ..raft.node.reads import unconfirmed
from ..raft.reports import Consistency
from ..server.calls.deadlines import Deadlines
from ..transport.wire.founders import waits_for

if TYPE_CHECKING:
    from ..server.node import Server
    from .running_node import RunningNode

READ_PAUSE_S = 0.05
"""Delay before retrying an unconfirmed read, unless the leader changes first."""
_CONSISTENCIES = {each.value: each for each in Consistency}
_STALE = Consistency.STALE


@dataclass(slots=True)
class _Try:
    """One try of a read. It is the ``ReadSink`` that awaits the confirmation, and the ``Query`` for the host."""

    function: Callable[..., Any]
    with_index: bool
    answer: asyncio.Future[Answer]
    server: Server
    stale: bool
    is_confirmed: bool = False
    installs: int = 0

    def ready(self) -> None:
        server = self.server
        try:
            if not self.stale and server.verdicts is not None and server.verdicts.gate.is_rising():
                raise NotLeader("the state machine is being migrated")
            if server.staging is not None:
                self.installs = server.staging.read(self)
            elif not self.answer.done():
                self.answer.set_result((self.function(), server.applier.last_applied, None))
            self.is_confirmed = True
        except KeyboardInterrupt, SystemExit:
            raise
        except BaseException as error:  # This fails only the read, and does not stop the node.
            self._fail(error)

    def refused(self, leader: str) -> None:
        self._fail(not_leader(leader, self.server.transport.client_address))

    def expired(self) -> None:
        self._fail(unconfirmed())

    def _fail(self, error: BaseException) -> None:
        if not self.answer.done():
            self.answer.set_result((None, 0, error))


class Reads:
    def __init__(self, node: RunningNode, timeout_s: float) -> None:
        self._node = node
        self._timeout_s = timeout_s
        self._loop = asyncio.get_running_loop()
        self._deadlines = Deadlines(self._loop)

    async def _by(self, deadline: float, confirmed: asyncio.Future[bool]) -> bool:
        key = self._deadlines.add(confirmed, deadline)
        try:
            return await confirmed
        except TimeoutError:
            return False
        finally:
            self._deadlines.remove(key)

    async def ask[T](
        self, query: Callable[..., T], consistency: str, timeout_s: float | None, *, with_index: bool = False
    ) -> tuple[T, int]:
        """Return the query's result, and with ``with_index`` the exact index of the state that it saw."""
        try:
            level = _CONSISTENCIES[consistency]
        except KeyError, TypeError:
            remedy = "one of: " + ", ".join(Consistency)
            raise ConfigurationError(f"unknown consistency {consistency!r}", next_step=remedy) from None
        within_s = self._timeout_s if timeout_s is None else timeout_s
        deadline, why, server = self._loop.time() + within_s, "no answer", self._node.server
        while True:
            asked = _Try(query, with_index, self._loop.create_future(), server, level is _STALE)
            server.service.reads.confirm(asked, level)
            key = self._deadlines.add(asked.answer, deadline)
            try:
                result, index, error = await asked.answer
            except TimeoutError:
                if asked.is_confirmed:
                    raise NoLeader(
                        f"a read was confirmed, but its query has not finished within {within_s:g} s",
                        next_step="make this node's slow queries faster, or raise timeout_s",
                    ) from None
                break
            finally:
                self._deadlines.remove(key)
            staging = server.staging if index and not asked.stale else None
            if (
                staging
                and (confirmed := staging.confirm(index, asked.installs))
                and not await self._by(deadline, confirmed)
            ):
                error = NotLeader("the other nodes have not confirmed this node's state")
            if error is None:
                return result, index
            if not isinstance(error, NotLeader):
                raise error
            why = error.message
            self._node.check()
            await self._node.watch.leadership_changed(within_s=min(READ_PAUSE_S, deadline - self._loop.time()))
            if deadline - self._loop.time() < 1e-6:  # A timer may fire early by the resolution of its clock.
                break
        if awaited := server.history.awaited():
            why = waits_for(awaited)
        stalled = server.applier.condition.reason
        raise NoLeader(
            f"no quorum confirmed a read within {within_s:g} s: {stalled or why}",
            next_step="read on another node" if stalled else 'retry, or use consistency="stale"',
        )
