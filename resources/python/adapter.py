"""Python handlers as a resource. Their author declares the guarantee; it cannot be checked (docs/guarantees.md)."""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any

from ...base.errors import ConfigurationError
from ...base.field_kinds import FieldKinds
from ...base.shapes import Shape
from ...base.token import FencingToken
from ...outbox.capabilities import Binding
from ...outbox.resource import Attempt, AttemptOutcome, Fence, Guarantee
from ..common.binding import aside
from ..common.handlers import CLAIM_TIMEOUT_S, HORIZON_NS, HandlerAdapter
from ..common.ledger.query import Lookup
from ..common.ledger.records import check_fence
from ..common.outcomes import unknown_effect, waits
from .around import AroundHook
from .endings import Phase, outcome_of
from .handler import ClaimHook, Handler, PythonEffect
from .runner import HandlerRunner, Leader

__all__ = ["HORIZON_NS", "ClaimHook", "Handler", "PythonEffect", "PythonResource"]


class PythonResource(HandlerAdapter):
    """A resource of kind ``python`` (``outbox.resource.Resource``).

    Async handlers run on the effects loop, plain ones on this resource's own ``concurrency`` threads. Each call carries
    one attempt, so a slow attempt delays only its lane.

    Without the ``claim`` hook, the target first sees a new token with the first effect. With the hook (``fenced``
    only), the target sees the token beforehand, so a deposed leader's attempt can no longer be applied.
    """

    kind = "python"

    def __init__(
        self,
        name: str,
        effects: Mapping[str, PythonEffect],
        *,
        guarantee: Guarantee,
        cluster_id: str = "",
        allow_duplicates: bool = False,
        concurrency: int = 16,
        horizon_ns: int = HORIZON_NS,
        claim: str | ClaimHook = "",
        around: Sequence[str | AroundHook] = (),
        log: Any = None,
    ) -> None:
        super().__init__(name, effects, cluster_id, concurrency, guarantee, allow_duplicates, horizon_ns)
        if claim and guarantee is not Guarantee.FENCED:
            raise ConfigurationError(
                f"resource {name!r} has a claim hook and is {guarantee}: its target does not check tokens",
                next_step="declare it fenced, if the target checks tokens, or remove the hook",
            )
        self.absence_is_final = bool(claim)
        self._runner = HandlerRunner(
            name, effects, guarantee=guarantee, concurrency=concurrency, claim=claim, around=around, log=log
        )

    @property
    def unusable_effects(self) -> Mapping[str, str]:  # type: ignore[override]  # Nothing sets it.
        return self._runner.unusable

    def _overdue_call(self) -> str:
        return self._runner.live.overdue()

    def _runs_on_thread(self) -> bool:
        return self._runner.live.runs_on_thread()

    def _required_fields(self, effect: str) -> list[str]:
        return self._runner.effects[effect]._required_fields()

    def _field_kinds(self, effect: str) -> FieldKinds:
        return self._runner.effects[effect]._field_kinds()

    def _shapes(self, effect: str) -> list[Shape]:
        return self._runner.effects[effect]._shapes()

    async def _try_binding(self, effect: str, attempts: Sequence[Attempt]) -> Binding:
        def misfit(attempt: Attempt) -> str:
            try:
                self._runner.effects[effect]._decode(attempt)
            except Exception as error:  # Decoding runs the validators of the application's types.
                outcome = outcome_of(Phase.DECODING, error, self.guarantee)
                return outcome.error if isinstance(outcome, AttemptOutcome) else str(outcome)
            return ""

        is_typed = self._runner.effects[effect]._is_typed()
        unchecked = "" if is_typed else "the handler declares no type for its payload, so only it knows what fits"
        return Binding(await aside(lambda: list(map(misfit, attempts))), unchecked)

    async def open(self) -> None:
        """Import every function. Raises :class:`ConfigurationError`, naming resource and effect.

        If only effects are at fault, they are listed in ``unusable_effects``, and the others can be executed.
        """
        # Imports execute user code and may block.
        await asyncio.get_running_loop().run_in_executor(self._runner.start(), self._runner.load)

    def take_over(self, previous: PythonResource) -> None:
        """Keep track of handlers that outlived their attempt in the adapter that this one replaces."""
        self._runner.take_over(previous._runner)

    async def close(self) -> None:
        """Stop without waiting for handlers that run on threads, which cannot be interrupted. Safe to call twice."""
        self._runner.stop()

    async def claim(self, token: FencingToken, holder: str) -> Fence | None:
        """Claim the resource, and call the user's claim hook if there is one.

        The hook's exceptions, other than :class:`FenceError`, become :class:`ResourceUnavailable`.
        """
        check_fence(self.name, self._fence, self._cluster_id, token, holder)
        if self._runner.has_claim_hook:
            await self._runner.claim(Leader(self._cluster_id, token, holder), CLAIM_TIMEOUT_S)
        return await super().claim(token, holder)

    async def revoke(self, token: FencingToken) -> None:
        """The leader of ``token`` was deposed: cancel its async handlers, which its successor will repeat.

        Handlers of a naked resource are left to finish. They are never repeated, so cancelling would leave the effect
        half done.
        """
        await super().revoke(token)
        if self.guarantee is not Guarantee.NAKED:
            self._runner.cancel(token)

    async def _attempt(self, token: FencingToken, holder: str, attempt: Attempt) -> AttemptOutcome:
        self._runner.open_threads()
        if attempt.effect not in self.effects:
            return unknown_effect(attempt)
        if reason := self.unusable_effects.get(attempt.effect):
            return waits(reason)
        leader = Leader(self._cluster_id, token, holder)
        earlier = await self._runner.earlier_outcome(leader, attempt, self._timeout_s(attempt))
        if earlier is None and self._runner.drop_late_result(leader, attempt):
            # A handler has returned late under this id, but for another log position. Either the command was redriven
            # while that handler ran, or a new command has the id. Wait and let the log decide: for a redriven command,
            # it records the late success before another attempt can start.
            return waits("")
        return earlier or await super()._attempt(token, holder, attempt)

    async def _call_handler(self, token: FencingToken, holder: str, attempt: Attempt) -> AttemptOutcome:
        return await self._runner.finish(self._runner.begin(Leader(self._cluster_id, token, holder), attempt))

    async def _call_query(self, token: FencingToken, holder: str, attempt: Attempt) -> Lookup:
        if attempt.effect not in self.effects:
            return Lookup()
        return await self._runner.query(Leader(self._cluster_id, token, holder), attempt, self._timeout_s(attempt))

    def _timeout_s(self, attempt: Attempt) -> float:
        return self._runner.effects[attempt.effect].timeout_ns / 1e9
