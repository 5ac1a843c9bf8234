"""Tells a caller whether payloads fit an effect, so that a bad payload does not use up an operation id."""

from collections.abc import Callable

from ...base.errors import Busy, CommandInvalid, FencepostError
from ...base.replies import Reply
from ...base.values import encodable
from ...outbox.capabilities import Binding, capabilities
from ...outbox.dispatch.calls.timeouts import ANSWER_TIMEOUT_S, bounded
from ...outbox.dispatch.coordinator import EffectsCoordinator
from ...outbox.resource import Attempt, AttemptWithMetadata
from ..method import serves
from ..resources import CANDIDATES_MAX, BindPayloads, Candidate, Misfits
from .fences import definition_with

CALLS_MAX = 8
"""How many calls may run at once. Each takes a thread, or a turn on a resource's connection."""
MISFIT_CHARACTERS_MAX = 500
_DIGEST = bytes(16)
_UNUSABLE = "the effect is unusable: "


class BindingCalls:
    def __init__(self, effects: EffectsCoordinator, require_leader: Callable[[], None]) -> None:
        self._effects = effects
        self._require_leader = require_leader
        self._running = 0

    @serves(BindPayloads)
    def bind(self, request: BindPayloads, reply: Reply[Misfits]) -> None:
        name, effect, candidates = request.resource, request.effect, request.candidates
        if len(candidates) > CANDIDATES_MAX:
            raise CommandInvalid(f"{len(candidates)} candidates; the limit is {CANDIDATES_MAX}", next_step="send fewer")
        self._require_leader()
        definition = definition_with(self._effects, name, effect)
        if effect in definition.left_out:
            reply(Misfits([""] * len(candidates), _UNUSABLE + definition.left_out[effect]), None)
            return
        if self._running >= CALLS_MAX:
            raise Busy(f"this node is already checking {CALLS_MAX} sets of payloads", next_step="retry")

        async def ask() -> Misfits:
            attempts = [_first_attempt(effect, each) for each in candidates]
            try:
                async with bounded(ANSWER_TIMEOUT_S, f"resource {name!r} when asked to check payloads"):
                    await self._effects.permits.admit(name, definition.resource)
                    found = await capabilities(definition.resource)._try_binding(effect, attempts)
            except FencepostError as error:
                found = Binding([""] * len(attempts), error.message)
            misfits = [encodable(each, MISFIT_CHARACTERS_MAX) for each in found.misfits]
            reason = capabilities(definition.resource).unusable_effects.get(effect)
            return Misfits(misfits, encodable(_UNUSABLE + reason if reason else found.unchecked))

        def answered(misfits: Misfits | None, error: BaseException | None) -> None:
            self._running -= 1
            reply(misfits, error)

        self._running += 1
        self._effects.runtime.run(ask, answered)


def _first_attempt(effect: str, candidate: Candidate) -> Attempt:
    """The attempt that the resource would get for this candidate. Its log position is a dummy value."""
    fields = Attempt(candidate.id, 1, 1, effect, candidate.lane, candidate.payload, _DIGEST, number=1)
    return AttemptWithMetadata.of(fields, candidate.metadata) if candidate.metadata else fields
