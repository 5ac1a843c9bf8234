"""The adapter for targets that replace a whole :class:`BoundedLedger` with each batch."""

from abc import abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from ....base.errors import FenceError, WrongCluster
from ....base.field_kinds import FieldKinds, kinds_of
from ....base.token import FencingToken
from ....outbox.capabilities import Binding
from ....outbox.resource import Attempt, AttemptOutcome, Fence
from ..adapter import LedgerAdapter, fence_of
from ..binding import try_each
from ..templates.template import Values
from .bounded_ledger import Apply, BoundedLedger
from .records import check_kept, log_refusal

type Change[T] = Callable[[BoundedLedger, Apply], T]


class BoundedAdapter(LedgerAdapter):
    dedupes_by_position = True
    _steps: Mapping[str, Sequence[Any]]
    """The steps of each effect, as the settings have compiled them."""

    @abstractmethod
    async def _change[T](self, token: FencingToken, holder: str, change: Change[T]) -> T:
        """Call ``change``, perhaps repeatedly. If it changed the ledger, commit the ledger and the effects together."""

    @abstractmethod
    async def _record_refusal(self, token: FencingToken, holder: str, operations: list[str], code: str) -> None: ...

    def _field_kinds(self, effect: str) -> FieldKinds:
        return kinds_of(use for step in self._steps[effect] for use in step.field_kinds().items())

    async def _try_binding(self, effect: str, attempts: Sequence[Attempt]) -> Binding:
        return await try_each(lambda each: [step.bind(Values(each)) for step in self._steps[effect]], attempts)

    async def claim(self, token: FencingToken, holder: str) -> Fence | None:
        def change(ledger: BoundedLedger, _: Apply) -> Fence | None:
            return fence_of(ledger.pass_fence(self._cluster_id, token, holder, self._time_ns()))

        before = await self._fenced(token, holder, (), change)
        self._claimed.made(token, holder)
        return before

    async def _batch(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        def change(ledger: BoundedLedger, apply: Apply) -> list[AttemptOutcome]:
            check_kept(self.name, ledger.fence, self._claimed.token)
            now_ns = self._time_ns()
            ledger.pass_fence(self._cluster_id, token, holder, now_ns)
            return ledger.execute(token, holder, attempts, apply, now_ns)

        return await self._fenced(token, holder, attempts, change)

    async def _fenced[T](self, token: FencingToken, holder: str, attempts: Sequence[Attempt], change: Change[T]) -> T:
        try:
            return await self._change(token, holder, change)
        except FenceError as error:
            log_refusal(self.name, error.code, token, len(attempts))
            if not isinstance(error, WrongCluster):
                await self._record_refusal(token, holder, [each.operation_id for each in attempts], error.code)
            raise
