"""Chooses the ids of the commands that ``apply`` enqueues, from version 4 of the rules.

The outbox and the resources take a command with a known id for a repeat. So new work needs a new id, and ``apply`` must
learn it at once, because it may store it. Two kinds of work come under a name that was used before:

- A proposal's default ids are derived from its id and content, so that a retry after a restore gives the same ones. If
  the proposal's id has expired instead, the same proposal is new work.
- A command is new work if the machine has cancelled the last one to which it gave the same name.

Each use of a name has its own id, and the machine remembers those for good. That is replicated state, so a restore
takes it back together with the work.
"""

import hashlib
import re
from collections.abc import Callable, Iterable, Sequence

from ...outbox.state.codec import OPERATION_ID_BYTES_MAX, Enqueued
from ...outbox.state.related_ids import is_uuid, uuid_from
from ...raft.core.id_index import IdIndex
from .dropped_ids import FIRST_VOLUME

ENQUEUED, CANCELLED = 1, 2
"""What has become of an id. It is 0 if the machine has never enqueued it."""

_IS_DEFAULT = re.compile(r"((entry|proposal)-\d+-[0-9a-f]+|(ending|timer|proposal)-[0-9a-f]{32})-\d+").fullmatch
_IS_DERIVED = re.compile(r"proposal-[0-9a-f]{32}-\d+").fullmatch


class CommandIds(IdIndex):
    """The ids that the machine has enqueued, except for the default ids that it cannot make a second time."""

    def __init__(self) -> None:
        super().__init__("H", FIRST_VOLUME + 10**15)

    def note(self, enqueued: Iterable[Enqueued], *, may_return: bool) -> None:
        """Record what an entry has enqueued. ``may_return`` says that its proposal's id can count as new some day."""
        for each in enqueued:
            if fate := _next_fate(each, self.get):
                self.add((each.id,), fate)
            elif may_return and not each.cancels and _IS_DERIVED(each.id):
                self.add((each.id,), ENQUEUED)
        self.settle()


class Naming:
    """The ids as one call of ``apply``, or one trial, sees them. It changes nothing in the ``earlier`` ones."""

    def __init__(self, earlier: Callable[[str], int | None] = lambda name: None) -> None:
        self._earlier = earlier
        self._own: dict[str, int] = {}

    def get(self, operation_id: str) -> int | None:
        return self._own.get(operation_id) or self._earlier(operation_id)

    def note(self, enqueued: Sequence[Enqueued]) -> None:
        for each in enqueued:
            if fate := _next_fate(each, self.get):
                self._own[each.id] = fate

    def derived(self, cluster_id: str, proposal_id: str, proposal: bytes, number: int) -> str:
        """The default id of a proposal's command. It differs between clusters, because they may share a provider."""

        def id_of(use: int) -> str:
            hashed = hashlib.blake2b(f"{use}\n{cluster_id}\n{proposal_id}\n".encode() + proposal, digest_size=16)
            return f"proposal-{hashed.hexdigest()}-{number}"

        return id_of(_first(lambda use: self.get(id_of(use)) is None))

    def to_enqueue(self, name: str) -> str:
        """The id for a command that ``apply`` gives this name. It is a known one, unless that was cancelled."""
        return id_of_use(name, self._current_use(name))

    def to_cancel(self, name: str) -> str:
        """The id of the last command with this name."""
        use = self._current_use(name)
        return id_of_use(name, use - 1 if use and self.get(id_of_use(name, use)) is None else use)

    def _current_use(self, name: str) -> int:
        return _first(lambda use: self.get(id_of_use(name, use)) != CANCELLED)


def id_of_use(name: str, use: int) -> str:
    """``a``, ``a~again-1``, ``a~again-2`` and so on. A UUID gives UUIDs, because a target may accept nothing else."""
    if not use:
        return name
    again = f"{name}~again-{use}"
    if is_uuid(name):
        return uuid_from(again, b"again")
    return again if len(again.encode()) <= OPERATION_ID_BYTES_MAX else f"{name[:32]}~again-{uuid_from(again, b'again')}"


def _next_fate(enqueued: Enqueued, get: Callable[[str], int | None]) -> int:
    """0 if the id's fate stays. The cancellation of an unknown id is ignored, so a later command still gets that id."""
    if _IS_DEFAULT(enqueued.id):
        return 0
    if enqueued.cancels:
        return CANCELLED if get(enqueued.id) == ENQUEUED else 0
    return ENQUEUED if get(enqueued.id) is None else 0


def _first(is_open: Callable[[int], bool]) -> int:
    """The lowest number that is open, given that all higher ones are. A name may have had millions of uses."""
    closed, found = -1, 0
    while not is_open(found):
        closed, found = found, 2 * found + 1
    while found - closed > 1:
        middle = (closed + found) // 2
        closed, found = (closed, middle) if is_open(middle) else (middle, found)
    return found
