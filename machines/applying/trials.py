"""A *trial* runs proposals on the leader, and gives their entries (docs/contributing/machines.md)."""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from ...api.proposals.envelope import APPLIED, NOT_RUN, REJECTED, Recorded, Status, decode_version, encode_recorded
from ...base.logs import get_logger
from ...base.redaction import class_in
from ...raft.core.entry import Entry, EntryKind
from ..engine import Engine
from .applier import CannotApply, Orders, ProposalApplier, has_effect
from .batches import BATCH_RESULT_BYTES

_LOG = get_logger("fencepost.embedding")


class Trial(NamedTuple):
    proposals: Sequence[bytes]
    first_index: int
    """The index for the first proposal's context. Its entry will have this one or a higher one."""
    term: int
    time_ns: int
    orders: Orders
    entry_bytes_max: int
    has_time: Callable[[], bool]
    keeps: bool = False
    """Whether other voters will replay the entries, so that this node may commit the trial in place of its replay."""
    on_too_large: Callable[[str], None] = lambda _: None
    """Gets the reason for refusing a proposal whose recorded entry would not fit in the log."""

    @property
    def migration(self) -> int:
        """If the first proposal is a migration, the version to which it leads, and otherwise 0."""
        return decode_version(self.proposals[0]) or 0


class Tried(NamedTuple):
    entries: Sequence[bytes] = ()
    """The recorded entries, in the order of the proposals. Any proposals that are left over need another trial."""
    is_edited: bool = False
    lost_to: Exception | None = None
    """``is_edited`` and ``lost_to`` mean the same as in ``Batch``."""


def run_trial(applier: ProposalApplier[Any, Any], machine: Engine, trial: Trial) -> list[bytes]:
    """No batch may be open. The machine's committed state and the applier's are left as they were."""
    entries: list[bytes] = []
    base, size, migration, seen = applier.applied, 0, trial.migration, set[str]()
    applier.orders, keeps = trial.orders, trial.keeps and not migration
    with machine._recording(trial.entry_bytes_max, migration=migration) as recorder:
        for index, proposal in enumerate(trial.proposals, trial.first_index):
            if entries and decode_version(proposal):
                break
            entry, goes_on = Entry(index, trial.term, EntryKind.EMBEDDED, trial.time_ns, proposal), not migration
            try:
                status, result, reason = executed = applier.try_out(entry, seen) or (NOT_RUN, b"", "")
            except CannotApply as failure:
                _LOG.error(
                    "apply_raised",
                    error=class_in(failure.error),
                    next_step="fencepost machine status",
                    exc_info=failure.__cause__,
                )
                status, result, reason = executed = int(Status.ABANDONED), b"", failure.error
                goes_on &= failure.is_clean
                keeps &= failure.is_clean
            is_applied = status == APPLIED or has_effect(executed)
            head = proposal, trial.term, base, applier.version, trial.time_ns
            script = recorder(has_effect=is_applied)
            if is_applied:
                reason = "" if status == APPLIED else reason
                data = encode_recorded(Recorded(*head, status, result, reason, script, applier.enqueued))
                base += 1
            else:
                data = encode_recorded(Recorded(*head, status, b"", reason, b"", ()))
            if len(data) > trial.entry_bytes_max:
                # This proposal is refused, but its rows stay until the trial is rolled back. So the trial ends here,
                # before another proposal can see them.
                data, goes_on, keeps = encode_recorded(_too_large(head, len(data), trial)), False, False
            entries.append(data)
            size += len(data)
            if not goes_on or size > BATCH_RESULT_BYTES or not trial.has_time():
                break
        if keeps:
            recorder.keep(trial.time_ns)
    return entries


def _too_large(head: tuple[bytes, int, int, int, int], size: int, trial: Trial) -> Recorded:
    reason = (
        f"its entry is too large: with its SQL, result and commands it has {size} bytes, "
        f"and the limit is {trial.entry_bytes_max} bytes; divide it"
    )
    trial.on_too_large(reason)
    return Recorded(*head, int(Status.ABANDONED) if trial.migration else REJECTED, b"", reason, b"", ())
