"""Answers the questions of the dispatcher, the client service and the relays by asking ``step``, on the node's loop."""

from collections.abc import Awaitable, Callable, Collection

from ...base.holds import began_with_hold
from ...base.token import FencingToken
from ...base.units import SECOND
from ...outbox.dispatch.sources import SourceGate
from ...outbox.resource import Fence, Resource
from ...outbox.row_errors import RowError
from ...outbox.state.codec import TIME_NS_MAX, Outcome
from ...outbox.state.follow_ups import awaited_ending
from ...outbox.state.record import CommandRecord
from ...outbox.status import Cause
from ..renamed_follow_ups import Predecessors, held_for_copy, may_be_renamed
from ..table import Row
from .cluster_ids import is_disposable
from .events import (
    Action,
    ClaimAccepted,
    ClaimRefused,
    CommandDue,
    DispatchWanted,
    Event,
    KnownRowRead,
    LedgerAnswered,
    LogState,
    Refuse,
    StepDown,
    Why,
    resource_key,
    source_key,
)
from .relays import Relays
from .step import is_behind, is_overtaken, refusal, step
from .store import CounterpartStore

FIRST_ANSWER_S = 2
"""How long a leader waits for a source that neither answers nor fails, after a start of all nodes or a claim."""


class AgreementGate(SourceGate):
    """Holds back dispatch and writes while the log and a counterpart disagree, or have yet to be compared.

    A running log cannot go back, so only the first leader after a start of all nodes waits for the comparison.
    """

    def __init__(self, records: CounterpartStore, relays: Relays) -> None:
        self._records = records
        self._loop = records.loop
        self._machine = records.machine
        self._relays = relays
        self._disagrees = records.loop.applier.cluster.has_disagreements
        """A quick test that lets most calls skip ``step``, which is too slow for every row or turn of the loop."""
        self._compares = not is_disposable(records.directory.cluster_id)
        self._token: FencingToken | None = None
        self.first_term = 0
        """The first term in which this process saw a leader. An activation since then proves that the cluster ran."""
        self._since = 0
        self._has_findings = False
        self._log = records.state()
        """The state from which ``why_withheld`` answers. ``why_closed`` renews it whenever there are findings."""
        self._keeping: Collection[str] = ()
        self._unanswered: set[str] = set()
        self._undelivered: set[str] = set()
        self.unread: set[str] = set()
        self.checking: set[str] = set()
        """:class:`DispatchWanted` explains these four sets."""
        self.entered: set[str] = set()
        """The sources whose kept rows are in the log. They stay unread until the other sources' rows are too."""

    def redefine(self, names: Collection[str], keeping: Collection[str]) -> None:
        self._records.redefine(names)
        self._keeping = keeping
        self._unanswered.intersection_update(names)
        self._undelivered.intersection_update(names)
        self.checking.intersection_update(names)
        self.unread.intersection_update(keeping)

    def compared(self, token: FencingToken, name: str, succeeded: bool) -> None:
        if token == self._token:
            self._unanswered.discard(name)
            self.checking.discard(name)
            if succeeded:
                self.unread.discard(name)
            self._loop.wake()

    def _ask(self, event: Event, log: LogState) -> Cause | None:
        refused = refusal(log, event)
        return self._records.messages(log).refusal(refused) if refused else None

    def _last_active(self) -> FencingToken:
        return max((each.token for each in self._machine.tokens.values()), default=FencingToken(1, 0))

    def _has_just_started(self, token: FencingToken) -> bool:
        return self._last_active() < FencingToken(token.incarnation, self.first_term or token.term)

    # -- for clients and relays -------------------------------------------------------------------

    def halt(self) -> Cause | None:
        """Why the cluster takes no write and dispatches nothing."""
        return self._ask(DispatchWanted(), self._records.state(committed=True)) if self._disagrees() else None

    def may_halt(self) -> bool:
        """Whether this leader has yet to make the comparison that could halt it."""
        if not self._records.defined or (token := self._records.effects.token) is None:
            return False
        if self._records.directory.identity.is_held:
            # A held cluster compares only after its release, so the operator's writes must not wait for that.
            return False
        return bool(self._unanswered) if token == self._token else self._has_just_started(token)

    def why_no_repeat(self, source: str, row: Row) -> tuple[str, str] | None:
        """The code and the text of the error for a row that must not be deleted, although the log knows its id."""
        if (command := self._machine.commands.get(row.operation_id)) is None:
            return None
        if (refused := refusal(log := self._records.state(committed=True), KnownRowRead(source, command))) is None:
            return None
        kinds = {Why.EFFECT_LOST: RowError.EFFECT_LOST, Why.ID_OF_LOST_ROW: RowError.LOST_ID}
        return kinds.get(refused.why, RowError.TAKEN_ID), "; ".join(self._records.messages(log).refusal(refused))

    # -- SourceGate -------------------------------------------------------------------------------

    def why_closed(self, token: FencingToken) -> Cause | None:
        if token != self._token:
            self._token, self._since, self.checking, self.entered = token, self._loop.now(), set(), set()
            self._unanswered = set(self._records.defined if self._has_just_started(token) else ())
            is_first = self._last_active().incarnation < token.incarnation
            self.unread = set(self._keeping if is_first else ())
            was_held = is_first and began_with_hold(self._records.directory.identity.origin)
            self._undelivered = set(self._records.defined if was_held else ())
        if self._undelivered:
            self._undelivered = set(filter(self._awaits_cancellations, self._undelivered))
        self._has_findings = self._disagrees() or bool(self._machine.losses.open)
        self.withholds = self._has_findings or bool(self._machine.newer_endings)
        self.checks_ledgers = self._compares
        if not (self._has_findings or self._unanswered or self.unread or self.checking or self._undelivered):
            return None
        log = self._log = self._records.state(committed=True)
        # Check no ledger while this log is behind: records that a newer copy has pruned would look like lost effects.
        self.checks_ledgers &= not any(
            is_behind(log, each) and not is_overtaken(log, key, each) for key, each in log.disagreements()
        )
        if not (patient := self._loop.now() < self._since + FIRST_ANSWER_S * SECOND):
            self._unanswered.clear()
        unread = self.unread - self.entered or self.unread
        return self._ask(DispatchWanted(self._unanswered, unread, self.checking, patient, self._undelivered), log)

    def _awaits_cancellations(self, name: str) -> bool:
        is_given_up = name in self._records.unchecked() and self._relays.is_unavailable(name)
        return not (is_given_up or self._relays.has_delivered(name))

    def why_withheld(self, command: CommandRecord) -> str:
        if older := awaited_ending(self._machine, command):
            return f"it waits for {older!r}, which reports an earlier ending of the same command"
        if not self._has_findings:
            return ""
        refused = refusal(self._log, CommandDue(command)) or held_for_copy(
            self._machine, self._log, command, self._keeping
        )
        return "; ".join(self._records.messages(self._log).refusal(refused)) if refused else ""

    def has_cancellation(self, operation_id: str) -> bool:
        return self._relays.has_cancellation(operation_id)

    def were_read_since(self, time_ns: int) -> bool:
        return self._records.effects.now_ns() >= time_ns + FIRST_ANSWER_S * SECOND or self._relays.were_read_since(
            time_ns
        )

    def ledger_answered(self, name: str, server: str, since_ns: int) -> Cause | None:
        records, actions = self._records, self._on_server(name, server, since_ns)
        if isinstance(refused := actions[0], Refuse):
            self._relays.refresh(refused.key.partition(" ")[2])
            return records.messages().held_ledger(name, refused)
        if tenure := records.effects.acting:
            records.write(tenure, actions)
        return None

    def has_lost_address(self, name: str, server: str, since_ns: int) -> bool:
        return (
            isinstance(first := self._on_server(name, server, since_ns)[0], Refuse) and first.why is Why.SERVERS_DIFFER
        )

    def _on_server(self, name: str, server: str, since_ns: int) -> list[Action]:
        sources = self._relays.servers()
        confirmed = [each for each in sources if self._relays.has_address(each, since_ns)]
        return step(self._records.state(), LedgerAnswered(name, server, sources, confirmed))

    def unkept_from_ns(self, succeeded: bool) -> int:
        """The time from which follow-ups wait for stored endings. None waits while kept rows are still unread.

        Without its ending, a restored cluster could execute a command whose failure or cancellation has been reported.
        A success ends the same way again, so its follow-up waits only if a restore may give it another id.
        """
        if not self._keeping or self.unread:
            return TIME_NS_MAX
        waits = not succeeded or may_be_renamed(self._machine)
        return self._relays.unkept_from_ns(succeeded) if waits else TIME_NS_MAX

    def look_up_at_claim(self, resource: Resource, token: FencingToken) -> Callable[[], Awaitable[list[Outcome]]]:
        return Predecessors(self._machine, resource, token).look_up

    def prunable(self, below: int) -> int:
        for name in self._keeping:
            record = self._records.applied.get(source_key(name))
            below = min(below, record.forgetting.prunable if record and record.forgetting else 0)
        return below

    def ledger_from(self, name: str) -> int | None:
        return self._records.latest(resource_key(name)).ledger_from

    def claim_accepted(self, name: str, has_ledger: bool) -> None:
        if tenure := self._records.effects.acting:
            self._records.write(tenure, step(self._records.state(), ClaimAccepted(name, has_ledger)))

    def claim_refused(
        self, name: str, fence: Fence | None, step_down: Callable[[], None], wait: Callable[[Cause], None]
    ) -> None:
        records, tenure = self._records, self._records.effects.acting

        def act(action: object) -> None:
            if isinstance(action, StepDown):
                step_down()
            elif isinstance(action, Refuse):
                wait(records.messages().refusal(action))

        if tenure is None or tenure.authority.revoked:
            step_down()
            return
        refused = self._refusal_of(name, fence if fence and fence.token >= tenure.token else None)
        actions = step(records.state(), refused)
        records.write(tenure, actions, lambda applied: act(actions[-1] if applied else StepDown()))

    def _refusal_of(self, name: str, fence: Fence | None) -> ClaimRefused:
        directory, last = self._records.directory, self._machine.tokens.get(name)
        instances = {directory.instance_id, *self._loop.applier.cluster.instances(directory.incarnation).values()}
        by_member = fence is not None and not instances.isdisjoint(fence.holder.split("/"))
        return ClaimRefused(
            name, fence.token if fence else None, last.token if last else None, by_member, self._records.inherited()
        )
