"""What machines in memory and on disk share: decoding, deduplicating and applying proposals."""

import hashlib
import struct
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from msgspec.structs import replace

from ...api.proposals.codec import Codec, decode_on_new_stack, decoder_of, dropped_fields, fields_of
from ...api.proposals.envelope import (
    APPLIED,
    NOT_REPLAYED,
    NOT_RUN,
    RECORDED_HEAD,
    REJECTED,
    ApplyResult,
    Delivery,
    Envelope,
    Recorded,
    Resent,
    Status,
    decode_envelope,
    decode_recorded,
    decode_version,
    encode_names,
    encode_result,
    unwrap,
)
from ...api.proposals.fields import IN_MODELS
from ...base.errors import CommandInvalid, FieldUnknown, MachineTooOld, ProposalRejected, StorageError
from ...base.logs import get_logger
from ...base.redaction import class_in
from ...base.units import SECOND
from ...client.command import check_id
from ...outbox.service.admission import Demand
from ...outbox.state.codec import Enqueued
from ...raft.core.entry import Entry
from ...raft.node.apply.verdicts import Abandoned, Scan
from ...raft.node.waiters.proposals import Void
from ...storage.shortage import shortage_behind
from ..protocols import AnyMachine, ApplyContext, Digesting, takes_context
from .command_ids import Naming
from .dedupe import DELIVERED, Ids, Remembered, may_return
from .error_text import name_entry, named, rejection_text, short_text
from .feeding import Feeds
from .program import RULES_VERSION, Policy, Program
from .snapshot_head import Head

_LOG = get_logger("fencepost.embedding")


Executed = tuple[int, bytes, str]
"""The :class:`Status` of a command that reached the machine, its encoded result, and an explanation."""

RESULT_BYTES_MAX = 1 << 20
"""The size limit for a proposal's result. Larger results are dropped, because a result is stored for every id."""
WARN_EVERY_NS = 60 * SECOND
"""The least cluster time between two warnings about dropped fields."""
SAMPLE_EVERY_NS = SECOND // 100
"""The least cluster time between two searches for dropped fields, while the program has all that the log admits.

A search encodes the proposal again. It can then find only a field that the proposer's own type lacks.
"""
_IF_DROPPED = "none if the fields held their defaults; otherwise this node's state is wrong, so replace the node"
_UPGRADE = "upgrade the program on this node"
_SKIPPED = "listed in skip_entries"
_NO_LONGER_KEPT = {
    Status.RESULT_LOST: "its result is no longer kept",
    Status.REJECTED: "it was rejected before, and the reason is no longer kept",
    Status.ABANDONED: "an error that is no longer kept",
    Status.INVALID: f"it was {_SKIPPED}, and its index is no longer kept",
}
USUAL = Policy()
_DIGEST = struct.Struct(">BQQQQ")


WITHOUT_RESULT: Executed = (APPLIED, b"", "")
SKIPPED: Executed = (int(Status.INVALID), b"", "")


class CannotApply(Exception):
    """The machine cannot apply an entry that other nodes may be able to."""

    def __init__(
        self, reason: str, index: int, error: str, *, version: int = 0, is_clean: bool, copy_helps: bool = True
    ) -> None:
        """Raise it from the error that is to stop the node if the entry fails everywhere.

        ``reason`` is logged, so it quotes no error. ``error`` is for the caller, and empty for an entry in
        ``skip_entries``. ``version`` is that of a migration. ``is_clean`` says that the state holds no part of it.
        """
        super().__init__(reason)
        self.index, self.error, self.version = index, error, version
        self.is_clean, self.copy_helps = is_clean, copy_helps


class BatchLost(Exception):
    """A failed command has rolled back its whole batch and not only itself, so the state must be rebuilt."""


class Orders(NamedTuple):
    """What the log says about the entries that are applied next."""

    rules: int = 0
    votes: bool = False
    abandoned: Mapping[int, Abandoned] = {}
    unskipped: Collection[int] = ()
    """The ``skip_entries`` to ignore, because they were meant for another incarnation, or have been applied before."""
    scans: Mapping[int, Scan] = {}
    is_silent: Callable[[int], bool] = lambda index: False
    """Whether the entry enqueued nothing when the cluster first applied it. Then it enqueues nothing here."""
    knows_fields: bool = False
    """Whether this node's program has every field that the log admits."""
    on_leader: bool = False
    """Whether only the leader runs the program."""


class ProposalApplier[C, R]:
    """Decodes, deduplicates and applies proposals."""

    def __init__(
        self, machine: AnyMachine[C, R], commands: Codec[C], results: Codec[R], policy: Policy = USUAL
    ) -> None:
        self._machine: Any = machine
        self.name = type(machine).__name__
        self._disk_errors: tuple[type[Exception], ...] = (StorageError,)
        """These exceptions from ``apply`` blame this node's disk, so they are not a failure of the entry."""
        self.rejects = True
        """Whether :class:`ProposalRejected` is an answer, and not a failure."""
        self._takes_context = takes_context(machine)
        self.commands, self._decode = commands, decoder_of(commands)
        self.program = Program(machine, commands, results, policy)
        self.results = results
        self.cluster_id = ""
        self.ids = Ids()
        self.applied = 0
        """Number of commands applied to the application's machine."""
        self.rejected = 0
        """Number of commands that the machine has rejected in this process."""
        self.version = 1
        """The cluster's version of the application's machine."""
        self.enqueued: Sequence[Enqueued] = ()
        """What the last entry has enqueued."""
        self.executed: Executed | None = None
        """What has become of the last entry; None if it did not get as far as the machine, as a repeat does not."""
        self.had_id = False
        """Whether the last entry that got that far had an id."""
        self._recorded: Recorded | None = None
        """What the leader has recorded in the entry that is being applied."""
        self._proposal: tuple[str, int] = ("", 0)
        """The id and the time of the last proposal that got as far as the machine."""
        self._tried: tuple[set[str], Naming] | None = None
        """During a trial, the ids of its proposals, and those of the commands that they have enqueued."""
        self.feeds = Feeds()
        self._user_digest: Callable[[], bytes] | None = None
        if isinstance(machine, Digesting):
            self._user_digest = machine.state_digest
        engine = self.program.engine
        self._digest_version = 1 if (self._user_digest if engine is None else engine._digest) is None else 2
        """Only digests of one version are compared, so the application can add its own digest node by node."""
        self.orders = Orders()
        self.skip_entries = frozenset(policy.skip_entries)
        self.skipped_locally = frozenset[int]()
        """The entries that were skipped before the log could record a skip."""
        self._warn_at_ns = self._sample_at_ns = 0
        self._has_fields = fields_of(commands) is not None
        self._tracked_from = 0
        """The log index from which ``_unapplied`` is complete; 0 until an entry is applied after a start or restore."""
        self._unapplied: list[int] = []
        """The indexes of repeated and refused proposals, in order. Local to this node, for :meth:`was_applied`."""

    def check_proposal(self, data: bytes) -> bytes:
        """Return the entry to append. Raises :class:`CommandInvalid` unless a node or client has encoded it."""
        data, dispensable = unwrap(data)
        envelope = decode_envelope(data)
        if envelope is None or isinstance(envelope, Delivery):
            raise CommandInvalid("this cluster has a state machine; propose with Node.propose or Client.propose")
        if envelope.operation_id:
            check_id(envelope.operation_id)
            if envelope.retention is None or min(envelope.retention) < 1:
                raise CommandInvalid("a proposal with an id needs retention limits of at least 1")
        try:
            command = self.commands.decode(envelope.command)
        except Exception as error:  # A custom codec may raise anything.
            raise CommandInvalid(f"the state machine cannot decode the proposal: {short_text(error)}") from error
        if dispensable is None:
            return data
        dropped = dropped_fields(self.commands, envelope.command, command, in_models=IN_MODELS in dispensable)
        if lost := dropped.difference(dispensable):
            raise FieldUnknown(
                f"the leader's version of the program would drop these fields: {', '.join(sorted(lost))[:1000]}",
                next_step="upgrade every node before you set a new field",
            )
        return data

    def decode(self, command: bytes) -> C:
        """Decode a checked proposal. A deeper stack than at its check must not make it fail now."""
        try:
            return self._decode(command)
        except RecursionError:
            return decode_on_new_stack(self._decode, command)

    def demands_of(self, proposals: list[bytes]) -> Sequence[Demand]:
        """What each of these checked proposals is expected to enqueue. A repeat enqueues nothing."""
        demands: list[Demand] = []
        for each in map(decode_envelope, proposals) if self.feeds else ():
            is_new = each is not None and self.ids.find(each.operation_id) is None
            demands.append(self.feeds.get(type(self.decode(each.command)), {}) if each and is_new else {})
        return demands

    def apply(self, entry: Entry, recalled: Executed | None = None) -> bytes:
        """Return the encoded :class:`ApplyResult`. Raises :class:`CannotApply`, and then leaves the ids unchanged.

        With ``recalled``, the machine has had this entry before with that outcome, and is not called again.
        """
        self.enqueued, self.executed, self._tried = (), None, None
        if not self._tracked_from:
            self._tracked_from = entry.index
        data = entry.data
        recorded = self._recorded = decode_recorded(data) if data.startswith(RECORDED_HEAD) else None
        envelope = decode_envelope(data := data if recorded is None else recorded.proposal)
        if (recorded is not None or self.orders.on_leader) and envelope is not None and self._is_void(entry, envelope):
            self._unapplied.append(entry.index)
            return Void()
        if type(envelope) is Delivery:
            return self._deliver(entry, envelope, recalled)
        if envelope is not None and envelope.operation_id and (version := decode_version(data)) is not None:
            self._raise_version(entry, version, recalled)
            return b""
        if envelope is None or ((recalled or not self.orders.rules) and self._skips(entry, recalled)):
            reason = "not proposed by an embedded node" if envelope is None else _SKIPPED
            _LOG.warning("entry_ignored", index=entry.index, reason=reason)
            return encode_result(ApplyResult(Status.INVALID, entry.index, entry.term, False, b"", reason))
        operation_id = envelope.operation_id
        if not operation_id or envelope.retention is None:
            status, result, reason_or_ids = self._apply(entry, envelope, recalled)
            return encode_result(ApplyResult(status, entry.index, entry.term, False, result, reason_or_ids))
        digest = hashlib.blake2b(envelope.command, digest_size=16).digest()
        known = self.ids.find(operation_id)
        if known is not None:
            self._unapplied.append(entry.index)
            return encode_result(_result_of_repeat(known, digest))
        if self.ids.dropped.live and (found := self.ids.dropped.status_of(operation_id, digest)) is not None:
            self._unapplied.append(entry.index)
            return encode_result(_result_without_record(operation_id, found))
        if self.ids.forgotten_ns and self._has_expired(envelope):
            self._unapplied.append(entry.index)
            reason = f"operation id {operation_id!r} has expired: it may have been applied before"
            return encode_result(ApplyResult(Status.EXPIRED, entry.index, entry.term, False, b"", reason))
        status, result, reason_or_ids = self._apply(entry, envelope, recalled)
        record = Remembered(operation_id, digest, entry.index, entry.term, entry.time_ns, status, result, reason_or_ids)
        # A proposal that worked on the leader and failed only in its replay is not remembered. The fault may be that
        # leader's, so a retry may work under the next one.
        if recorded is None or status != Status.ABANDONED or recorded.status == status:
            self.ids.remember(record, envelope.retention, self.orders.rules)
        return encode_result(ApplyResult(status, entry.index, entry.term, False, result, reason_or_ids))

    def _has_expired(self, envelope: Envelope) -> bool:
        return self.ids.is_expired(envelope.operation_id) or (
            type(envelope) is Resent and self.ids.may_have_forgotten_after(envelope.after_index)
        )

    def _is_new(self, envelope: Envelope) -> bool:
        """Whether this proposal would get as far as the machine, and not be answered from the ids."""
        name = envelope.operation_id
        if type(envelope) is Delivery:
            return self.ids.endings.get(name) not in (DELIVERED, envelope.position)
        if not name or envelope.retention is None:
            return True
        return not self.ids.knows(name) and not (self.ids.forgotten_ns and self._has_expired(envelope))

    def _is_void(self, entry: Entry, envelope: Envelope) -> bool:
        """A recorded entry counts only in its own term, and only on the state that its trial has seen.

        That voids the entries of a deposed leader, those behind an abandoned entry, and those whose id has expired
        since the trial.
        """
        if (recorded := self._recorded) is None or not self.orders.on_leader:
            return True
        if (recorded.term, recorded.base, recorded.version) != (entry.term, self.applied, self.version):
            return True
        return recorded.status == NOT_RUN and self._is_new(envelope)

    def try_out(self, entry: Entry, seen: set[str]) -> Executed | None:
        """Run the program for a trial. Returns None for an id that is known, or among those ``seen`` in the trial."""
        self.enqueued, self._recorded = (), None
        if self._tried is None or self._tried[0] is not seen:
            self._tried = seen, Naming(self.ids.commands.get)
        envelope = decode_envelope(entry.data)
        if envelope is None or envelope.operation_id in seen or not self._is_new(envelope):
            return None
        if envelope.operation_id:
            seen.add(envelope.operation_id)
        if (version := decode_version(entry.data)) is None:
            executed = self._execute(entry, envelope)
            self._tried[1].note(self.enqueued)
            return executed
        if version != self.version + 1:
            return None
        self._migrate(entry, version, is_first=True)
        return WITHOUT_RESULT

    def _deliver(self, entry: Entry, ending: Delivery, recalled: Executed | None) -> bytes:
        endings, name = self.ids.endings, ending.operation_id
        status, reason_or_ids, is_new = int(Status.INVALID), "", False
        if ending.term != entry.term:
            status, reason_or_ids = REJECTED, "its leader was deposed"
        elif endings.get(name) == DELIVERED:
            status = APPLIED
        elif self._skips(entry, recalled, is_ending=True) or endings.get(name) == ending.position:
            # The next leader's attempt is skipped too, or it would stop the cluster again. A redrive is tried.
            endings[name], reason_or_ids = ending.position, _SKIPPED
        else:
            (status, _, reason_or_ids), is_new = self._apply(entry, ending, recalled), True
            if status not in (REJECTED, Status.ABANDONED):
                endings[name] = DELIVERED
        if not is_new:
            self._unapplied.append(entry.index)
        for finished in ending.forget:
            endings.pop(finished, None)
        return encode_result(ApplyResult(status, entry.index, entry.term, False, b"", reason_or_ids))

    def _skips(self, entry: Entry, recalled: Executed | None, *, is_ending: bool = False) -> bool:
        """Whether to leave the entry out without remembering its id, as releases before 0.7.0 do.

        If the machine has passed the entry before, that outcome stands, because ``skip_entries`` may have changed.
        """
        record = self.orders.abandoned.get(entry.index)
        if recalled:
            skips = recalled == SKIPPED
        elif self.orders.rules:
            skips = is_ending and record is not None and not record.error
        else:
            skips = record is not None or entry.index in self.skip_entries
        if skips:
            self.executed = SKIPPED
            self._unapplied.append(entry.index)
            if not self.orders.rules:
                self.skipped_locally |= {entry.index}
        return skips

    def _verdict_on(self, entry: Entry, version: int = 0) -> Executed | None:
        """The outcome that the log orders. Raises :class:`CannotApply` if this node must wait for such an order."""
        orders = self.orders
        if (record := orders.abandoned.get(entry.index)) is not None:
            return (int(Status.ABANDONED), b"", record.error) if record.error else (int(Status.INVALID), b"", _SKIPPED)
        if orders.rules > RULES_VERSION:
            reason = f"entry {entry.index} needs version {orders.rules} of the rules for apply; upgrade fencepost"
            raise CannotApply(reason, entry.index, reason, version=version, is_clean=True, copy_helps=False)
        # ``skip_entries`` does not skip a recorded entry, because every later one rests on it and would become void.
        if not orders.rules or entry.index not in self.skip_entries:
            return None
        if entry.index in orders.unskipped or self._recorded:
            _LOG.warning("skip_entries_ignored", entries=[entry.index], next_step="list only where the nodes stopped")
            return None
        reason = f"entry {entry.index} is {_SKIPPED}; list it on every node, or remove it if others have applied it"
        raise CannotApply(reason, entry.index, "", version=version, is_clean=True)

    def _raise_version(self, entry: Entry, version: int, recalled: Executed | None) -> None:
        if version <= self.version:
            return
        self.had_id, self.executed = False, recalled or self._verdict_on(entry, version)
        if self.executed is not None and not has_effect(self.executed):
            return
        try:
            self.program.require(version, "the cluster")
        except MachineTooOld as error:
            reason = f"{error.message}; {_UPGRADE}"
            raise CannotApply(
                reason, entry.index, error.message, version=version, is_clean=True, copy_helps=False
            ) from error
        first = self.version + 1
        while self.version < version:
            if recalled is None and self._recorded is not None:
                self._replay(entry, self._recorded, version)
            elif recalled is None:
                self._migrate(entry, self.version + 1, is_first=self.version + 1 == first)
            self.version += 1
        self.executed, self._proposal = WITHOUT_RESULT, ("", 0)
        self._note_enqueued()

    def _migrate(self, entry: Entry, version: int, *, is_first: bool) -> None:
        try:
            if hasattr(self._machine, "migrate"):
                context = self._context(entry, version)._continuing(self.enqueued)
                self._machine.migrate(context)
                if enqueued := context._close():
                    self._take(enqueued)
        except self._disk_errors as error:
            name_entry(error, f"in the migration to version {version}")
            raise
        except Exception as error:
            if shortage_behind(error):
                raise
            what = f"the migration to version {version} failed at entry {entry.index}"
            remedy = "correct the migration and start the node again"
            reason, is_clean = f"{what} ({type(error).__name__}); {remedy}", self.program.undoes and is_first
            is_clean &= not isinstance(error, BatchLost)
            raise CannotApply(reason, entry.index, named(error), version=version, is_clean=is_clean) from error
        finally:
            self._check_ids()

    def _context(self, entry: Entry, version: int) -> ApplyContext:
        context = ApplyContext(entry.index, entry.term, entry.time_ns, version)
        if self.orders.rules < RULES_VERSION:  # A context without this key has the newest rules.
            context.__dict__["rules"] = self.orders.rules
        # A trial only guesses the entry's index, and another proposal may get that index. The time keeps the default
        # ids of their commands apart.
        if self.orders.on_leader:
            context.__dict__["origin"] = f"proposal-{entry.index}-{entry.time_ns:x}"
        if self.orders.rules >= 4:
            context.__dict__["earlier"] = self._tried[1] if self._tried else self.ids.commands
        return context

    def _check_ids(self) -> None:
        """Raise the error of a look-up that has failed in ``enqueue``. The program may have caught it."""
        if (failure := self.ids.commands.failure) is not None:
            raise failure

    def recall(self, enqueued: Sequence[Enqueued]) -> None:
        """After :meth:`apply` with a recalled outcome, take what the entry had enqueued."""
        self.enqueued = enqueued
        self._note_enqueued()

    def _note_enqueued(self) -> None:
        if self.enqueued and self.orders.rules >= 4:
            self.ids.commands.note(self.enqueued, may_return=may_return(*self._proposal))

    def _take(self, enqueued: Sequence[Enqueued]) -> None:
        self.enqueued = () if self.orders.is_silent(enqueued[0].index) else enqueued

    def _apply(self, entry: Entry, envelope: Envelope, recalled: Executed | None) -> Executed:
        orders = self.orders
        if recalled is None and (orders.abandoned or self.skip_entries or orders.rules > RULES_VERSION):
            recalled = self._verdict_on(entry)
        if recalled or self._recorded is None:
            executed = self.executed = recalled or self._execute(entry, envelope)
        else:
            executed = self.executed = self._replay(entry, self._recorded)
        self.had_id = envelope.operation_id != ""
        if executed[0] == APPLIED or has_effect(executed):
            self.applied += 1
            if recalled or self.enqueued:
                self._proposal = envelope.operation_id, entry.time_ns
                self._note_enqueued()
            return executed
        self._unapplied.append(entry.index)
        self.rejected += executed[0] == REJECTED and not recalled
        self._note_undone(entry.index)
        return executed

    def _note_undone(self, index: int) -> None:
        """Called when the proposal at ``index`` has reached the machine, but has had no effect."""

    def _execute(self, entry: Entry, envelope: Envelope) -> Executed:
        is_clean = True
        try:
            command = self.decode(envelope.command)
            if self._has_fields and (entry.time_ns >= self._sample_at_ns or not self.orders.knows_fields):
                self._warn_of_dropped_fields(entry, envelope.command, command)
            is_clean = self.program.undoes
            if self._takes_context:
                context = self._context(entry, self.version)
                if type(envelope) is Delivery:
                    context.__dict__["origin"] = envelope.origin
                elif envelope.operation_id:
                    context.__dict__["proposal"] = self.cluster_id, envelope
                result = self._machine.apply(context, command)
                if enqueued := context._close():
                    self._take(enqueued)
            else:
                result = self._machine.apply(entry.index, entry.term, command)
        except self._disk_errors as error:
            name_entry(error, f"at entry {entry.index}")
            raise
        except Exception as error:
            # A lack of file descriptors, which even an ``import`` can meet, is this node's trouble and not the entry's.
            if shortage_behind(error):
                raise
            if self.rejects and isinstance(error, ProposalRejected):
                return REJECTED, b"", rejection_text(error)
            reason = f"entry {entry.index} cannot be applied ({type(error).__name__}); {_UPGRADE}, or correct it"
            is_clean &= not isinstance(error, BatchLost)
            raise CannotApply(reason, entry.index, named(error), is_clean=is_clean) from error
        finally:
            self._check_ids()
        names = ""
        if self.enqueued:
            self.feeds.learn(envelope.effect if type(envelope) is Delivery else type(command), self.enqueued)
            names = encode_names(self.enqueued)
        try:
            if type(data := self.results.encode(result)) is not bytes:
                data = own_bytes(data)
        except Exception as error:  # The command is already applied and cannot be undone.
            if shortage_behind(error):
                raise
            _LOG.warning("result_not_encoded", index=entry.index, error=error)
            return Status.RESULT_LOST, b"", f"its result cannot be encoded: {short_text(error)}"
        if (size := len(data) + len(names)) > RESULT_BYTES_MAX:
            reason = f"its result has {size} bytes; the limit is {RESULT_BYTES_MAX} bytes"
            return Status.RESULT_LOST, b"", reason
        return APPLIED, data, names

    def _replay(self, entry: Entry, recorded: Recorded, version: int = 0) -> Executed:
        """Do what the leader has recorded, without the program. ``version`` is that of a migration."""
        index, executed = entry.index, (recorded.status, recorded.result, recorded.reason)
        # The program has raised on the leader. Every node now fails on the entry, so the usual verdict abandons it.
        if recorded.status == Status.ABANDONED:
            reason = f"entry {index} has failed on the leader ({class_in(recorded.reason)})"
            raise CannotApply(reason, index, recorded.reason, version=version, is_clean=True)
        if recorded.status == REJECTED:
            return executed
        context = ApplyContext(index, entry.term, recorded.time_ns, version or self.version)
        context.__dict__["rules"] = self.orders.rules
        try:
            if (engine := self.program.engine) is None:
                raise TypeError(f"{self.name} is no SqliteMachine")
            (engine._replay_migration if version else engine._replay)(context, recorded.script)
        except self._disk_errors as error:
            name_entry(error, f"at entry {index}")
            raise
        except Exception as error:
            if shortage_behind(error):
                raise
            why, is_clean = NOT_REPLAYED + short_text(error), not isinstance(error, BatchLost)
            raise CannotApply(
                f"at entry {index}, {NOT_REPLAYED}{type(error).__name__}",
                index,
                why,
                version=version,
                is_clean=is_clean,
            ) from error
        if not recorded.enqueued:
            return executed
        self.enqueued = [replace(each, index=index, time_ns=entry.time_ns) for each in recorded.enqueued]
        return recorded.status, recorded.result, recorded.reason or encode_names(self.enqueued)

    def _warn_of_dropped_fields(self, entry: Entry, data: bytes, command: C) -> None:
        self._sample_at_ns = entry.time_ns + SAMPLE_EVERY_NS
        if entry.time_ns >= self._warn_at_ns and (lost := dropped_fields(self.commands, data, command)):
            self._warn_at_ns = entry.time_ns + WARN_EVERY_NS
            _LOG.warning("command_fields_dropped", index=entry.index, fields=sorted(lost), next_step=_IF_DROPPED)

    def was_applied(self, index: int, envelope: Envelope) -> bool | None:
        """Whether the past entry at ``index`` reached the application's machine. None if this node cannot tell."""
        return self._was_tracked_as_applied(index)

    def _was_tracked_as_applied(self, index: int) -> bool | None:
        at = bisect_left(self._unapplied, index)
        return self._unapplied[at : at + 1] != [index] if 0 < self._tracked_from <= index else None

    def log_starts_at(self, index: int) -> None:
        """Drop the entries of ``_unapplied`` that log compaction has removed."""
        if self._unapplied and self._unapplied[0] < index:
            self._tracked_from = index
            del self._unapplied[: bisect_left(self._unapplied, index)]

    def tracked(self) -> tuple[int, list[int]]:
        """From which index on it is known which proposals had no effect, and those proposals."""
        unapplied = list(self._unapplied)  # Copy first, since the node's loop may be trimming both of these.
        return self._tracked_from, unapplied

    def continue_from(self, head: Head | None, ids: Ids) -> None:
        """Take the ids and counts of a snapshot, or without a head those from before the first entry."""
        self.ids = ids
        self.applied, self.version = (head.applied, head.version) if head else (0, 1)
        self._tracked_from, self._unapplied = head.disk[2:] if head and head.disk else (0, [])

    def state_digest(self) -> bytes:
        """A digest of the remembered ids, the number of applied commands and the application's own digest, if any."""
        head = self.own_digest(self._digest_version if self.orders.rules else 1)  # Release 0.6.0 knows only 1.
        with self.naming("state_digest"):
            return head if self._user_digest is None else head + self._user_digest()

    def own_digest(self, version: int) -> bytes:
        return _DIGEST.pack(version, self.applied, len(self.ids), self.ids.last_index, self.ids.forgotten_ns)

    @contextmanager
    def naming(self, method: str) -> Iterator[None]:
        """Say which of the application's methods an exception comes from, since it stops the node."""
        try:
            yield
        except Exception as error:
            # The program is not at fault for a full or failed disk.
            remedy = "" if isinstance(error, StorageError | OSError) else "; correct the program and start it again"
            error.add_note(f"in {type(self._machine).__name__}.{method}(){remedy}")
            raise


def own_bytes(given: bytes) -> bytes:
    """Copy a buffer, which the application may change later. Raises TypeError for anything else, such as text."""
    return given if type(given) is bytes else bytes(memoryview(given))


def has_effect(executed: Executed) -> bool:
    return executed[0] in (APPLIED, Status.RESULT_LOST)


def _result_without_record(operation_id: str, status: Status) -> ApplyResult:
    """The answer for an id that has lost its record, and with it the index of its entry."""
    if status is Status.REUSED:
        return ApplyResult(status, 0, 0, False, b"", f"operation id {operation_id!r} belongs to another proposal")
    return ApplyResult(status, 0, 0, True, b"", f"{_NO_LONGER_KEPT[status]}, because of ProposalRetention.ids")


def _result_of_repeat(known: Remembered, digest: bytes) -> ApplyResult:
    if known.digest == digest:
        return ApplyResult(known.status, known.index, known.term, True, known.result, known.reason_or_ids)
    reason = f"operation id {known.operation_id!r} belongs to another proposal, at index {known.index}"
    return ApplyResult(Status.REUSED, known.index, known.term, False, b"", reason)
