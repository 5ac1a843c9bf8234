"""What an application implements: a state machine in memory, or one on disk."""

import inspect
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager
from typing import Any, Protocol, get_type_hints, runtime_checkable

import msgspec

from ..base.errors import StorageError
from ..base.signatures import signature_of
from ..outbox.state.codec import Enqueued
from ..outbox.state.enqueued import default_id
from .applying.command_ids import Naming


class ApplyContext(msgspec.Struct, frozen=True, dict=True):
    """The entry that is being applied. It is the same on every node.

    Pass it to ``Effect.enqueue`` or :func:`enqueue_cancel` in place of a connection (docs/machine-effects.md).
    """

    index: int
    term: int
    time_ns: int
    """The entry's cluster time, in nanoseconds since the Unix epoch."""
    version: int = 1
    """The version of the machine that the cluster has at this entry."""

    def _enqueued(self) -> list[Enqueued] | None:
        """What was enqueued so far; None once the context is closed. It is no field, so it is not compared."""
        enqueued: list[Enqueued] | None = self.__dict__.setdefault("enqueued", [])
        return enqueued

    def _take_back(self, keep: int) -> None:
        """Undo all but the first commands. A cancellation that is undone must not give the next command a new id."""
        del (self._enqueued() or [])[keep:]
        self.__dict__.pop("naming", None)

    def _close(self) -> Sequence[Enqueued]:
        own = self.__dict__
        enqueued, own["enqueued"] = own.get("enqueued") or (), None
        return enqueued

    def _default_id(self, number: int) -> str:
        """The id of a command that was given none. An ending sets ``origin``, so its repeats give the same ids."""
        if (proposal := self.__dict__.get("proposal")) and (naming := self._naming()):
            cluster_id, envelope = proposal
            return naming.derived(cluster_id, envelope.operation_id, envelope.command, number)
        origin = self.__dict__.get("origin")
        return f"{origin}-{number}" if origin else default_id(self.index, self.time_ns, number)

    def _naming(self) -> Naming | None:
        """The ids of the earlier commands, including this context's. None before version 4 of the rules."""
        own = self.__dict__
        if own.get("rules", 4) < 4:
            return None
        if "naming" not in own:
            own["naming"], own["noted"] = Naming(own["earlier"].get) if "earlier" in own else Naming(), 0
        naming: Naming = own["naming"]
        enqueued = self._enqueued() or []
        naming.note(enqueued[own["noted"] :])
        own["noted"] = len(enqueued)
        return naming

    def _continuing(self, earlier: Sequence[Enqueued]) -> ApplyContext:
        """Continue after the commands of this entry's earlier migrations, so that all are numbered together."""
        self.__dict__["enqueued"] = list(earlier)
        return self


class StateMachine[C, R](Protocol):
    """Application state in memory, replicated by applying the same proposals in the same order on every node.

    The methods are called on the node's loop. To refuse a proposal, raise :class:`ProposalRejected` before
    changing anything. Any other exception stops every node, unless ``on_error`` says otherwise.
    ``apply`` may also take ``(context, proposal)``, with an :class:`ApplyContext`.
    """

    def apply(self, index: int, term: int, command: C) -> R:
        """Apply a committed proposal. Must be deterministic: no I/O, clock or randomness."""

    def snapshot(self) -> Iterable[bytes]:
        """Return the current state as chunks of bytes.

        The iterable is consumed later on another thread, so it must not refer to state that can still change. A
        generator function is the exception: it is consumed immediately. After an exception the node goes on, without
        compacting its log, and tries again later.
        """

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state with a snapshot, in the chunks that ``snapshot`` returned. An exception stops the node.

        For a large state, also define ``prepare(chunks)``, which decodes on another thread without modifying the
        machine, and a quick ``adopt(prepared)``. They are then called instead.
        """


@runtime_checkable
class Digesting(Protocol):
    """A state machine with a digest, which lets nodes detect that their states have diverged."""

    def state_digest(self) -> bytes:
        """Return a short digest of the state. It must be cheap: it is called every thousand entries."""


class ContextMachine[C, R](Protocol):
    """A :class:`StateMachine` whose ``apply`` takes a context."""

    def apply(self, context: ApplyContext, command: C, /) -> R: ...

    def snapshot(self) -> Iterable[bytes]: ...

    def restore(self, chunks: Iterable[bytes]) -> None: ...


class DiskStateMachine[C, R](ABC):
    """The base class of a state that outlives the process. The node goes on from what it has applied.

    Beside its state, the machine stores the node's *bookmarks*. A bookmark is opaque bytes under a log index, and holds
    the position and the results of one batch of proposals.

    The node calls all methods except :meth:`view` on one thread of their own. An exception stops the node, except where
    a method says otherwise. Raise :class:`OSError` or :class:`StorageError` if the disk is full or has failed.
    """

    _disk_errors: tuple[type[Exception], ...] = (StorageError, OSError)

    @abstractmethod
    def open(self) -> Iterable[bytes]:
        """Open or create the state, and return its bookmarks in the order of their indexes."""

    @abstractmethod
    def apply(self, context: ApplyContext, command: C) -> R:
        """Apply a proposal in the transaction of the current batch, and begin one if needed. Must be deterministic.

        For a business error, undo the proposal's own changes and raise :class:`ProposalRejected`.
        """

    @abstractmethod
    def commit(self, index: int, bookmark: bytes, keep_from: int) -> None:
        """Store the bookmark, delete those with indexes below ``keep_from``, and commit the batch, all atomically.

        No sync is needed: a crash may lose the last batches, but never a part of one. A batch can be empty, so no
        transaction may have begun.
        """

    @abstractmethod
    def sync(self) -> None:
        """Make all committed batches durable."""

    @abstractmethod
    def view(self) -> AbstractContextManager[Any]:
        """Give what a query of ``Node.read`` gets: the committed state, fixed from the moment of entering.

        It is called on other threads, also during a batch, but never during :meth:`restore` or :meth:`close`. An
        exception fails only the read.
        """

    def interrupt_query(self, view: Any) -> bool:
        """Optional: make the query that uses ``view`` raise, because nobody waits for it any more.

        It is called on the node's loop, repeatedly until the query ends, and must not block. No other query runs in
        that view. Return True once the view can no longer reach the machine's files. :meth:`restore` and
        :meth:`close` then do not wait for its end.
        """
        return False

    def _mark_damaged(self) -> None:  # noqa: B027 - a machine need not keep such a mark
        """Remember across restarts that the files are damaged. Any thread may call this."""

    def _file_bytes(self) -> dict[str, int]:
        """The size of each file, for the metrics."""
        return {}

    @abstractmethod
    def snapshot(self) -> AbstractContextManager[Iterable[bytes]]:
        """Give the committed state, fixed from the moment of entering, as chunks of about a megabyte at most.

        Entering should be quick. Another thread reads the chunks while further batches are applied. Several snapshots
        can be open, but none during :meth:`restore` or :meth:`close`. An exception fails only the snapshot.
        """

    @abstractmethod
    def restore(self, chunks: Iterable[bytes], index: int, bookmark: bytes) -> None:
        """Atomically replace the state with a snapshot, and all bookmarks with this one.

        Roll back a batch that is not committed. If reading the chunks raises, keep the old state and re-raise.
        """

    @abstractmethod
    def close(self) -> None:
        """Roll back a batch that is not committed, and close the files."""


type AnyMachine[C, R] = StateMachine[C, R] | ContextMachine[C, R] | DiskStateMachine[C, R]


def takes_context(machine: Any) -> bool:
    """Whether ``apply`` takes ``(context, proposal)``, and not ``(index, term, proposal)``."""
    if isinstance(machine, DiskStateMachine):
        return True
    try:
        outer, inner = signature_of(machine.apply, follow_wrapped=False), signature_of(machine.apply)
    except TypeError, ValueError:  # A compiled function may have no signature.
        return False
    if not (_accepts(outer, 2) and _accepts(outer, 3)):
        return _accepts(outer, 2)
    # A decorator may change the arguments, so decide by the first annotation and not by counting parameters.
    try:
        return get_type_hints(machine.apply).get(next(iter(inner.parameters), "")) is ApplyContext
    except Exception:  # With codecs of its own, a machine needs no annotations that can be resolved.
        return False


def _accepts(signature: inspect.Signature, arguments: int) -> bool:
    try:
        signature.bind(*range(arguments))
    except TypeError:
        return False
    return True
