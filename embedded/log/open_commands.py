"""Finds a delivery's commands that are still open, and ends those that a rebuild has replaced."""

from collections.abc import Callable, Iterator
from functools import partial

from ...api.local_connection import LocalConnection
from ...api.many import IDS_MAX, CancelMany, DiscardMany, ManyRequest, ResolveMany
from ...base.errors import Busy
from ...outbox.state.command_state import CommandState
from ...outbox.state.delivery_ids import delivered, id_parts
from ...outbox.state.record import AT_REST, TERMINAL, CommandRecord
from ...outbox.state.state import OutboxState
from .delivery_rows import Delivery

_STEPS: list[tuple[Callable[..., ManyRequest], Callable[[CommandState], bool]]] = [
    (CancelMany, lambda state: state not in AT_REST),
    (partial(ResolveMany, finding="failed"), lambda state: state is CommandState.IN_DOUBT),
    (DiscardMany, lambda state: state in TERMINAL),
]
"""A command in doubt is given up too. It would block its stream, and the operator undoes whatever it may have done."""


def open_tables(outbox: OutboxState, resource: str) -> list[dict[int, CommandRecord]]:
    """The resource's commands that stay in memory until they succeed, or until an operator gives them up."""
    return [each.get(resource, {}) for each in (outbox.pending, outbox.dead)]


def open_commands(outbox: OutboxState, resource: str, name: str) -> Iterator[CommandRecord]:
    prefix = id_parts(name, 0)[0]
    for table in open_tables(outbox, resource):
        yield from (each for each in table.values() if each.operation_id.startswith(prefix))


async def end_earlier_rounds(connection: LocalConnection, outbox: OutboxState, name: str, row: Delivery) -> int:
    """End the commands of earlier rounds whose records this one delivers too, or those would take effect twice.

    Returns their number. Raises :class:`Busy` if some are left, and is safe to repeat.
    """

    def earlier() -> Iterator[CommandRecord]:
        for resource in outbox.pending if row.round else ():
            for each in open_commands(outbox, resource, name):
                if (its := delivered(each.operation_id)) and row.replaces(its):
                    yield each

    count, note = len([*earlier()]), f"replaced by a rebuild of delivery {name}, whether or not it took effect"
    for request, applies_to in _STEPS if count else ():
        ids = [each.operation_id for each in earlier() if applies_to(each.state)]
        while ids:
            reply = await connection.ask(request(ids[:IDS_MAX], note))
            answered = {*(each.id for each in reply.decisions), *(each.id for each in reply.errors)}
            ids = [each for each in ids if each not in answered]
    if count and (left := next(earlier(), None)):
        raise Busy(f"{left.operation_id!r} is from before its rebuild, and has not ended")
    return count
