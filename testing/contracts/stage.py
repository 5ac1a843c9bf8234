"""The fixtures of a fault scenario: fresh worlds, their nodes, and the violations found."""

import asyncio
import inspect
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any

from ...application.effects import Effect
from ...base import values
from ...base.errors import ConfigurationError
from ...base.token import FencingToken
from ...outbox.resource import Attempt, Guarantee
from ...outbox.state.codec import Command, digest
from .node import RESOURCE, Node, Reply, Status
from .steps import Files, Stepper
from .world import NodeHandle, World

FENCED = frozenset({Guarantee.FENCED})
DEDUPED = FENCED | {Guarantee.KEYED}
ALL = DEDUPED | {Guarantee.NAKED}
LANE = "lane"


class Broken(Exception):
    """A call failed without an injected fault, so the scenario cannot run."""


class Findings:
    """Violations, each with the guarantees that it breaks."""

    def __init__(self) -> None:
        self.wrong: list[tuple[frozenset[Guarantee], str]] = []
        self.note = ""

    def expect(self, good: bool, guarantees: frozenset[Guarantee], sentence: str) -> None:
        if not good:
            self.wrong.append((guarantees, sentence))

    def expect_effects(self, guarantees: frozenset[Guarantee], effects: Sequence[str], *allowed: Sequence[str]) -> None:
        """Expect the sequence of effects to be one of ``allowed``."""
        ways = " or ".join(shown(way) for way in allowed)
        self.expect(
            list(effects) in [list(way) for way in allowed],
            guarantees,
            f"the effects were {shown(effects)}, expected {ways}",
        )

    def expect_once(self, guarantees: frozenset[Guarantee], effects: Sequence[str], *operations: str) -> None:
        for operation in operations:
            times = list(effects).count(operation)
            self.expect(times == 1, guarantees, f"{operation} took effect {count(times)}: {shown(effects)}")

    def expect_status(self, guarantees: frozenset[Guarantee], reply: Reply, who: str, *allowed: Status) -> None:
        self.expect(reply.status in allowed, guarantees, f"{who} got {reply}, expected {' or '.join(allowed)}")


def shown(effects: Sequence[str]) -> str:
    return f"[{', '.join(effects)}]"


def count(times: int) -> str:
    return {0: "never", 1: "once", 2: "twice"}.get(times, f"{times} times")


def token(term: int, incarnation: int = 1) -> FencingToken:
    return FencingToken(incarnation, term)


@dataclass(frozen=True, slots=True)
class Setting:
    """The options of a run."""

    make: Callable[[], World]
    guarantee: Guarantee
    steps_max: int
    bound_s: float
    patience_s: float
    only_step: int = 0

    @contextmanager
    def stage(self) -> Iterator[Stage]:
        """Create a fresh ``World``. On exit, close it and its nodes."""
        with ExitStack() as after:
            world = self.make()
            after.callback(world.close)
            yield Stage(self, world, after)


class Stage:
    """One ``World`` and its nodes. Scenarios use the operation ids ``a``, ``b`` and ``c``. Node ``n1`` leads term 1,
    and ``n2`` leads term 2.
    """

    def __init__(self, setting: Setting, world: World, after: ExitStack) -> None:
        self.world = world
        self._setting = setting
        self._after = after
        self._typed: Effect[Any, Any] | None = None

    def node(self, make: Callable[[], NodeHandle] | None = None) -> Node:
        """Open a new node."""
        node = Node(
            make or self.world.node,
            self.world.effect,
            self._setting.guarantee,
            Stepper(Files(self.world.steps_in)),
            self._setting.bound_s,
        )
        self._after.callback(node.close)
        if make == self.world.foreign:
            node.cluster_id = "foreign"
        reply = node.open()
        if node.not_shown is not None:
            raise node.not_shown
        if reply.status is not Status.DONE:
            raise Broken(f"a node's handle could not be opened: {reply}")
        self._typed = node.typed
        return node

    def effects(self) -> list[str]:
        found: Any = self.world.effects()
        if inspect.isawaitable(found):
            # Use another thread, because the calling thread may already be running an event loop.
            with ThreadPoolExecutor(1) as thread:
                found = thread.submit(asyncio.run, _awaited(found)).result()
        return list(found)

    def attempt(
        self, operation: str, index: int = 1, *, number: int = 1, lane: str = "", payload: Any = None
    ) -> Attempt:
        given = self.world.payload if payload is None else payload
        data = given if isinstance(given, bytes) else values.encode(values.plain(given))
        effect = self.world.effect
        if self._typed is not None:
            effect = self._typed.name
            try:
                self._typed._payloads.decode(data)
            except ValueError as error:
                step = "set the world's payload, other_payload and refused_payload to values of the effect's type"
                raise ConfigurationError(f"{given!r} does not fit {self._typed}: {error}", next_step=step) from None
        command = Command(operation, RESOURCE, effect, lane, data)
        return Attempt(operation, index, 1, effect, lane, data, digest(command), number)

    def run(self, node: Node, term: int, operation: str, index: int = 1, *, holder: str = "", **rest: Any) -> Reply:
        attempt = self.attempt(operation, index, **rest)
        return node.execute(token(term), holder or f"n{term}", attempt)

    def done(self, node: Node, term: int, operation: str, index: int = 1, *, holder: str = "", **rest: Any) -> Reply:
        """Run an attempt that must succeed. Raises :class:`Broken`."""
        reply = self.run(node, term, operation, index, holder=holder, **rest)
        return require_done(reply, f"{operation} under token {token(term)}")

    def claim(self, node: Node, term: int, holder: str = "") -> None:
        reply = node.claim(token(term), holder or f"n{term}", threads_too=True)
        require_done(reply, f"the claim of token {token(term)}")


def require_done(reply: Reply, what: str) -> Reply:
    if reply.status is not Status.DONE:
        raise Broken(f"{what} failed although no fault was injected: {reply}")
    return reply


async def _awaited(found: Any) -> Any:
    return await found
