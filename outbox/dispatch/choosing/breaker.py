"""Decides which commands run next while calls fail: one circuit breaker for each effect of a resource.

When a target is down, more calls only add load and use up the commands' attempts. But a few bad commands fail in the
same way, and must not stop the others. Only an answer, which is a success or a rejection, tells the two apart:

- A breaker opens when several commands fail in a row, and the next answer closes it. A command that fails again after
  others were answered fails for its own reasons, so it does not count.
- For a few seconds after its last answer, the target is not taken to be down. An open breaker then still lets each
  command try once. After that it lets through only *probes*: single commands, with pauses between them.
- First attempts and retries take turns as probes, and retries have a pause of their own, which first attempts do not
  extend. Every other retry is the one that has been due longest, so none starves. The rest have the fewest attempts.

Retries, and the commands of an open breaker, wait in the queue's side lines. These take turns with its main line and
never get all the calls, so that other commands neither queue behind them nor wait for their timeouts.

All of this only delays attempts, so none of it is replicated. Times are cluster time. No I/O.
"""

from collections import Counter, defaultdict
from collections.abc import Container, Sequence
from dataclasses import dataclass, field
from functools import partial
from operator import attrgetter

from ....base.backoff import backoff
from ....base.units import SECOND
from ...resource import AttemptOutcome, AttemptStatus
from ...state.command_state import CommandState
from ...state.record import CommandRecord
from ..calls.batch import ANSWERED, is_transient_failure
from ..policy import RetryPolicy
from .queue import DispatchQueue, SideLine

FAILING_COMMANDS = 5
"""A breaker opens when this many different commands fail in a row."""
LATELY_NS = 5 * SECOND
PROBE_MIN_NS = SECOND // 2
PROBE_MAX_NS = 4 * SECOND
DEFERRAL_MAX_NS = 60 * SECOND
"""The longest that ``Retry-After`` defers an effect. A longer delay may concern only some customers."""
STRIKES = 3
"""A command is blamed for an apparent outage once it has caused this many, alone, while others were answered."""
ATTEMPTS_TOLD_APART = 16
"""Retries with more attempts share a side line. A day of retries would otherwise make thousands of lines to search."""

_EFFECT, _ERROR = attrgetter("effect"), attrgetter("error")


@dataclass(slots=True)
class _Breaker:
    """The state of one effect. It exists only while the effect has recent failures."""

    failed_ns: int = 0
    failing: set[int] = field(default_factory=set)
    """The indexes of the commands that have failed since the last answer."""
    is_open: bool = False
    down_from_ns: int = 0
    """From this time on, the open breaker lets through only probes."""
    costly: bool = False
    """Whether one failure has ended a command, so that even a first attempt must not be wasted."""
    probes: int = 0
    probed_ns: int = 0
    """When the breaker opened, or a call last started or failed while it was open."""
    retries: int = 0
    retried_ns: int = 0
    """Like ``probes`` and ``probed_ns``, for retries only."""
    retry_is_next: bool = False
    asked: tuple[int, str | int] = (0, "")
    """The end and the lane of the longest ``Retry-After`` since the last answer."""
    deferred_until_ns: int = 0
    alone_from: int = 0
    """Commands with this many attempts run alone, because a call has raised. 0 if none has."""
    strikes: Counter[int] = field(default_factory=Counter)


class Breakers:
    """The breakers of one resource during one term of leadership."""

    def __init__(self, policy: RetryPolicy) -> None:
        self.policy = policy
        self._breakers = defaultdict[str, _Breaker](_Breaker)
        self._answered_ns: dict[str, int] = {}
        self._failing: set[int] = set()
        """The commands that have failed since any effect was answered. An outage may be spread over many effects."""
        self._probed_ns = 0
        """Like ``_Breaker.probed_ns``, for all effects. It makes the effects of a target that is down share probes."""
        self._wanted: CommandRecord | None = None
        self._side_is_next = False
        self._side_calls: dict[CommandRecord, SideLine] = {}
        """The first command and the line of each call that is likely to fail and may still be running."""

    def take(
        self, queue: DispatchQueue, limit: int, concurrency: int, now_ns: int, *, apart: bool = True
    ) -> list[CommandRecord]:
        """The commands for the next call, at most ``limit``. If there are none, :meth:`due_ns` says when to ask.

        ``apart`` says whether it may be a call that runs apart.
        """
        if not self._breakers and not queue.side_lines and not queue.apart:
            return queue.take(limit)
        line_of = partial(self._line_of, apart=queue.apart)
        if not (self._side_is_next and self._next_line(self._lines(queue, concurrency, apart), now_ns)):
            commands = queue.take(limit, line_of)
            if commands:
                self._side_is_next = True
                return commands
        self._side_is_next = False
        lines = self._lines(queue, concurrency, apart)
        line = self._next_line(lines, now_ns)
        if line is None:
            return []
        breaker = self._breakers.get(line.effect) or _Breaker()
        is_probe, is_retry, newest = bool(self._probe_at_ns(line, now_ns)), line.attempts > 0, False
        # A long run of bad commands may lie at either end of the line, so probes come from both ends in turn.
        if is_probe and is_retry and breaker.retries % 2 == 0:
            line = queue.longest_due([each for each in lines if each.effect == line.effect and each.attempts > 0])
        elif is_probe:
            newest = is_retry or breaker.costly or (breaker.probes - breaker.retries) % 2 == 0
        alone = is_probe or line.apart or 0 < breaker.alone_from <= line.attempts
        commands = queue.take(1 if alone else limit, line_of, line, newest=newest)
        if commands and self._is_suspect(line):
            self._side_calls[commands[0]] = line
        if commands and is_probe:
            breaker.probes += 1
            breaker.retries += is_retry
            breaker.retry_is_next = not is_retry
            self._pause(breaker, now_ns, after_retry=is_retry)
        if self._wanted in commands:
            self._wanted = None
        return commands

    @property
    def any_open(self) -> bool:
        return any(each.is_open for each in self._breakers.values())

    def due_ns(self, queue: DispatchQueue, concurrency: int, now_ns: int, *, apart: bool = True) -> int:
        """When :meth:`take` may have more, or 0 if that waits for a call to end or for a command to arrive."""
        if queue.has_ready:
            return now_ns  # The queue gave up after examining many items, and continues in the next turn of the loop.
        times = (self._probe_at_ns(line, now_ns) for line in self._lines(queue, concurrency, apart))
        return min((max(each, now_ns) for each in times), default=0)

    def _line_of(self, command: CommandRecord, apart: Container[CommandRecord] = ()) -> SideLine | None:
        breaker, is_apart = self._breakers.get(command.effect), command in apart
        is_open = breaker is not None and breaker.is_open
        if not (is_apart or is_open or (breaker and command.error)):
            return None
        if command is self._wanted:
            return SideLine(command.effect, -1, None, is_apart)
        has_had_its_try = is_open and command.error and not self._answered_since_failure(command)
        answered_ns = self._answered_ns.get(command.effect, 0) if has_had_its_try else None
        attempts = command.attempt if is_apart else min(command.attempt, ATTEMPTS_TOLD_APART) if command.error else 0
        return SideLine(command.effect, attempts, answered_ns, is_apart)

    def _next_line(self, lines: list[SideLine], now_ns: int) -> SideLine | None:
        """The line of a probe that is due, or else the line that has waited longest among those that need none."""
        times = {line: self._probe_at_ns(line, now_ns) for line in lines}
        if probes := [line for line, at_ns in times.items() if 0 < at_ns <= now_ns]:
            return min(probes, key=self._probe_order)
        free = [line for line, at_ns in times.items() if not at_ns]
        if free and free[0].apart:
            # A command that kills its leader must not be the first to run under every new one.
            return min((line for line in free if line.apart), key=attrgetter("attempts"))
        return free[0] if free else None

    def _probe_order(self, line: SideLine) -> tuple[int, bool, int]:
        breaker = self._breakers[line.effect]
        return breaker.probed_ns, breaker.retry_is_next and line.attempts == 0, line.attempts

    def _pause(self, breaker: _Breaker, now_ns: int, *, after_retry: bool) -> None:
        breaker.probed_ns = self._probed_ns = now_ns
        if after_retry:
            breaker.retried_ns = now_ns

    def _lines(self, queue: DispatchQueue, concurrency: int, apart: bool) -> list[SideLine]:
        return [line for line in self._lines_with_room(queue, concurrency) if apart or not line.apart]

    def _lines_with_room(self, queue: DispatchQueue, concurrency: int) -> list[SideLine]:
        """Calls that are likely to fail leave a quarter of the calls free, and at least one if there are several."""
        most = max(1, concurrency * 3 // 4)
        if len(self._side_calls) >= most:
            self._side_calls = {first: line for first, line in self._side_calls.items() if queue.is_taken(first)}
        if len(self._side_calls) < most:
            return list(queue.side_lines)
        # These calls may hang for long. So each other effect still gets one call, and so does a first attempt at an
        # effect that has only retries running, unless that is the last call.
        effects = {line.effect for line in self._side_calls.values()}
        is_last = len(self._side_calls) + 1 >= concurrency
        untried = {line.effect for line in self._side_calls.values() if line.attempts <= 0 or is_last}
        return [
            line
            for line in queue.side_lines
            if not self._is_suspect(line) or line.effect not in (effects if line.attempts > 0 else untried)
        ]

    def _is_suspect(self, line: SideLine) -> bool:
        return line.effect in self._breakers and (line.attempts != 0 or self._breakers[line.effect].is_open)

    def _probe_at_ns(self, line: SideLine, now_ns: int) -> int:
        """When a command of the line may go as a probe, or 0 if the line need not wait for a probe."""
        breaker = self._breakers.get(line.effect)
        if breaker is None or not breaker.is_open:
            return 0
        if now_ns < breaker.down_from_ns and line.failed_after_ns != self._answered_ns.get(line.effect, 0):
            return 0
        # The pause grows only while probes use up attempts that count: a command's first attempt is cheap.
        doublings = breaker.probes if line.attempts > 0 or breaker.costly else 0
        pause_ns = min(backoff(PROBE_MIN_NS, PROBE_MAX_NS, doublings), self.policy.of(line.effect).backoff_max_ns)
        last_ns = breaker.retried_ns if line.attempts > 0 else breaker.probed_ns
        return max(breaker.deferred_until_ns, last_ns + pause_ns, self._probed_ns + min(PROBE_MIN_NS, pause_ns))

    def _answered_since_failure(self, command: CommandRecord) -> bool:
        failure = next(row for row in reversed(command.history) if row.state != CommandState.DISPATCHED)
        return bool(command.error) and failure.time_ns < self._answered_ns.get(command.effect, 0)

    # -- outcomes ---------------------------------------------------------------------------------

    def ended(
        self, commands: Sequence[CommandRecord], outcomes: Sequence[AttemptOutcome], now_ns: int, *, naked: bool
    ) -> None:
        """Record the outcomes of a call. It counts once for each effect, however many commands it had."""
        if not self._breakers and outcomes[0].status in ANSWERED and not any(map(_ERROR, outcomes)):
            for effect in set(map(_EFFECT, commands)):  # This is the common case, so it is kept cheap.
                self._answered_ns[effect] = now_ns
            return
        counted = {each.effect for each, outcome in zip(commands, outcomes, strict=True) if outcome.status in ANSWERED}
        for effect in counted:
            self._answered(effect, now_ns)
        for command, outcome in zip(commands, outcomes, strict=True):
            if is_transient_failure(outcome):
                self._breakers[command.effect].failed_ns = now_ns
                if command.effect not in counted and not self._answered_since_failure(command):
                    counted.add(command.effect)
                    self._failed(command, outcome, now_ns, naked)

    def _answered(self, effect: str, now_ns: int) -> None:
        self._answered_ns[effect], self._probed_ns = now_ns, 0
        self._failing.clear()
        breaker = self._breakers.get(effect)
        # During a deferral, an answer belongs to a call that had started earlier.
        if breaker is not None and now_ns >= breaker.deferred_until_ns:
            breaker.failing.clear()
            breaker.is_open, breaker.costly, breaker.asked = False, False, (0, "")
            if now_ns > breaker.failed_ns + self.policy.of(effect).backoff_max_ns + DEFERRAL_MAX_NS:
                del self._breakers[effect]

    def _failed(self, command: CommandRecord, outcome: AttemptOutcome, now_ns: int, naked: bool) -> None:
        breaker, policy = self._breakers[command.effect], self.policy.of(command.effect)
        for failing in (breaker.failing, self._failing):
            if len(failing) < FAILING_COMMANDS:
                failing.add(command.index)
        if outcome.status != AttemptStatus.NOT_ATTEMPTED:
            breaker.costly |= policy.max_attempts == 1 or (naked and outcome.status == AttemptStatus.UNKNOWN)
        if outcome.pause_ns:
            # A command's own retry time delays its lane. The effect is deferred while two lanes are asked to wait.
            lane = command.lane or command.index
            asked = (now_ns + outcome.pause_ns, lane)
            if lane != breaker.asked[1]:
                # The default of ``backoff_max`` suits single commands. Only the user's own value cuts a deferral.
                is_set = policy.backoff_max_ns != RetryPolicy().backoff_max_ns
                longest_ns = min(DEFERRAL_MAX_NS, policy.backoff_max_ns) if is_set else DEFERRAL_MAX_NS
                until_ns = min(asked[0], breaker.asked[0], now_ns + longest_ns)
                breaker.deferred_until_ns = max(breaker.deferred_until_ns, until_ns)
            breaker.asked = max(asked, breaker.asked, key=lambda each: each[0])
        is_deferred = now_ns < breaker.deferred_until_ns
        if not breaker.is_open and (is_deferred or FAILING_COMMANDS in (len(breaker.failing), len(self._failing))):
            breaker.is_open, breaker.retry_is_next = True, False
            breaker.probes, breaker.retries, breaker.retried_ns = 0, 0, now_ns
            breaker.down_from_ns = self._answered_ns.get(command.effect, -LATELY_NS) + LATELY_NS
        if is_deferred or breaker.costly:
            breaker.down_from_ns = 0
        if breaker.is_open:
            self._pause(breaker, now_ns, after_retry=bool(command.error))

    def blames(self, commands: Sequence[CommandRecord], *, outage: bool) -> bool:
        """Record a call that raised. Returns whether it had a single command, and that command is at fault.

        An outage must not use up attempts, and a bad command must neither be retried forever nor fail its neighbours.
        So the commands are retried alone: at once after an unexpected error, and after a second try in an outage.
        """
        for command in commands:
            breaker = self._breakers[command.effect]
            breaker.alone_from = (breaker.alone_from or 2) if outage else 1
        if len(commands) > 1 or not outage:
            return len(commands) == 1
        if not self._answered_since_failure(command):
            return False
        breaker.strikes[command.index] += 1
        return breaker.strikes[command.index] >= STRIKES

    # -- operators --------------------------------------------------------------------------------

    def probe_soon(self, wanted: CommandRecord | None = None, *, end_deferrals: bool = True) -> None:
        """Start the pauses afresh, because an operator has changed something. ``wanted`` becomes the next probe.

        The shortest pause still applies. Otherwise retrying a thousand commands would send a thousand probes.
        """
        self._wanted = wanted
        for effect, breaker in self._breakers.items():
            breaker.probes = breaker.retries = 0
            if end_deferrals and (wanted is None or wanted.effect == effect):
                breaker.deferred_until_ns, breaker.asked = 0, (0, "")

    def ready_at_ns(self, command: CommandRecord, now_ns: int) -> int:
        """The earliest time at which the command's breaker lets it through, or 0 if it does not hold it back."""
        line = self._line_of(command)
        return self._probe_at_ns(line, now_ns) if line else 0

    def is_deferred(self, effect: str, now_ns: int) -> bool:
        """Whether ``Retry-After`` defers the whole effect."""
        return effect in self._breakers and now_ns < self._breakers[effect].deferred_until_ns

    def holds_back(self, queue: DispatchQueue) -> bool:
        return any(map(self._is_suspect, queue.side_lines))

    def is_down(self, now_ns: int) -> bool:
        """Whether the latest calls of several commands all failed, and the target has neither answered lately nor
        asked for a pause.
        """
        answered = any(now_ns < each + LATELY_NS for each in self._answered_ns.values())
        return len(self._failing) > 1 and not answered and not any(self.is_deferred(e, now_ns) for e in self._breakers)
