"""The replicated state machine of leases and scopes. It has no clock: expiry is an entry that the leader proposes."""

from collections.abc import Iterable

from msgspec import Struct
from msgspec.structs import replace

from ...base.levels import SCOPES_LEVEL
from ...raft.core.entry import Entry
from .codec import Change, Checkpoint, Expire, Grant, Resign, Revoke, decode
from .state import Lease, State


class Changed(Struct, frozen=True, gc=False):
    """The result of an entry that was accepted."""

    created: Lease | None = None
    removed: Lease | None = None
    promoted: Lease | None = None
    resigned: Lease | None = None


class CoordinationMachine:
    """Implements ``ports.Machine``. An outdated entry, such as one for an ended lease, changes nothing and returns
    None.
    """

    since_level = SCOPES_LEVEL

    def __init__(self) -> None:
        self.state = State()
        self.last_index = 0
        """The index of the last entry applied here, so that observers can skip batches without one. Not replicated."""

    def apply(self, entry: Entry) -> Changed | None:
        change = decode(entry)
        self.last_index = entry.index
        lease = self.state.leases.get(change.key)
        if lease is None:
            return self._create(change, entry) if isinstance(change, Grant) else None
        if type(change) is Revoke:  # Test for the common case first, because the class patterns of ``match`` are slow.
            return self._remove(lease, change, entry)
        match change:
            case Expire() if change.created == lease.created and change.term == entry.term:
                return self._remove(lease, change, entry)
            case Resign() if lease.token and change.token == lease.token:
                # The holder may still be working. So it keeps the scope until it releases the lease or the lease
                # expires.
                self.state.put(replace(lease, resigned=True))
                return Changed(resigned=lease)
            case Checkpoint() if lease.token and change.token == lease.token:
                if change.sequence > lease.checkpoint_sequence:
                    self.state.put(replace(lease, checkpoint_sequence=change.sequence))
                    self.state.set_checkpoint(lease.scope, change.data)
                return Changed()
        return None

    def _create(self, grant: Grant, entry: Entry) -> Changed | None:
        lease = Lease(grant.key, entry.index, grant.scope, grant.ttl_ms, grant.holder)
        if grant.scope not in self.state.holders:
            lease = _holding(lease, grant, entry)
        elif not grant.queue:
            return None
        self.state.put(lease)
        return Changed(lease)

    def _remove(self, lease: Lease, change: Change, entry: Entry) -> Changed:
        state = self.state
        state.remove(lease)
        queue = state.queues.get(lease.scope)
        if not queue or not lease.token:
            return Changed(removed=lease)
        successor = _holding(state.leases[next(iter(queue))], change, entry)
        state.put(successor)
        return Changed(removed=lease, promoted=successor)

    def state_digest(self) -> bytes:
        return self.state.digest()

    def snapshot(self) -> Iterable[bytes]:
        return self.state.capture()

    def prepare(self, chunks: Iterable[bytes]) -> State:
        return State.load(chunks)

    def adopt(self, prepared: State) -> None:
        self.state = prepared

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.adopt(self.prepare(chunks))


def _holding(lease: Lease, change: Change, entry: Entry) -> Lease:
    return replace(lease, token=f"{change.incarnation}.{entry.index}", since_ns=entry.time_ns)
