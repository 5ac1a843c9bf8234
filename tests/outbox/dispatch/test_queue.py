"""The order in which the queue starts commands, and the verdict on each attempt."""

import random

import pytest

from fencepost.base.token import FencingToken
from fencepost.outbox.dispatch.choosing.queue import EXAMINED_MAX, DispatchQueue, SideLine
from fencepost.outbox.dispatch.policy import RetryPolicy, began_ns, judge
from fencepost.outbox.resource import AttemptOutcome, AttemptStatus, Guarantee
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.record import TERMINAL, CommandRecord, HistoryRow
from fencepost.outbox.state.transitions import AttemptVerdict
from fencepost.outbox.state.uncertainty import Doubt


def new_record(index: int, lane: str = "", effect: str = "credit") -> CommandRecord:
    return CommandRecord(f"op{index}", "ledger", effect, lane, b"", b"", index, 1, 0, lane_position=index)


def taken(queue: DispatchQueue, limit: int = 100) -> list[int]:
    return [each.index for each in queue.take(limit)]


@pytest.mark.parametrize("side_first", [False, True])
def test_command_that_is_in_two_lines_is_taken_once(side_first: bool) -> None:
    queue, command, side = DispatchQueue(frozenset({"credit"})), new_record(1), SideLine("credit", 0, None)
    queue.offer(command)
    assert queue.take(1, lambda _: side) == []
    queue.retried(command)
    takes = [lambda: queue.take(1), lambda: queue.take(1, lambda _: side, side)]
    assert [take() for take in (takes[::-1] if side_first else takes)] == [[command], []]


@pytest.mark.parametrize("lanes", [False, True])
def test_due_retries_and_first_attempts_take_turns(lanes: bool) -> None:
    queue = DispatchQueue(frozenset({"credit"}))
    commands = [new_record(index, f"lane-{index}" * lanes) for index in range(1, 9)]
    for command in commands:
        queue.offer(command)
    for command in (batch := queue.take(3)):
        command.state, command.attempt, command.next_try_ns = CommandState.RETRY_WAIT, 1, 5
    queue.release(batch)
    queue.wake(5)
    assert [taken(queue, 1) for _ in range(9)] == [[1], [4], [2], [5], [3], [6], [7], [8], []]


def test_redriven_command_that_was_a_due_retry_is_taken_once() -> None:
    queue, command = DispatchQueue(frozenset({"credit"})), new_record(1)
    command.attempt = command.failures = 1
    queue.offer(command)
    command.failures, command.lane_position = 0, 9
    queue.redriven(command)
    assert [taken(queue), taken(queue)] == [[1], []]


def test_commands_without_lanes_start_in_log_order() -> None:
    queue = DispatchQueue(frozenset({"credit"}))
    for index in range(1, 6):
        queue.offer(new_record(index))
    assert taken(queue, 2) == [1, 2]
    assert taken(queue) == [3, 4, 5]
    assert not queue.has_ready


def test_queue_makes_many_due_commands_ready_a_limited_number_at_a_time() -> None:
    queue = DispatchQueue(frozenset({"credit"}))
    for each in map(new_record, range(EXAMINED_MAX + 1)):
        each.not_before_ns = 5
        queue.offer(each)
    queue.wake(9)
    assert (taken(queue, 2 * EXAMINED_MAX), queue.next_wake_ns()) == (list(range(EXAMINED_MAX)), 5)
    queue.wake(9)
    assert (taken(queue), queue.next_wake_ns()) == ([EXAMINED_MAX], 0)


def test_queue_skips_many_expired_commands_a_limited_number_at_a_time() -> None:
    queue, last = DispatchQueue(frozenset({"credit"})), EXAMINED_MAX + 200
    for each in map(new_record, range(last + 1)):
        each.deadline_ns = 5 if each.index < last else 0
        queue.offer(each)
    queue.wake(9)
    assert (taken(queue), taken(queue)) == ([], [last])


@pytest.mark.scenario("S52")
def test_lane_is_busy_from_when_its_command_is_taken_until_it_is_released() -> None:
    queue = DispatchQueue(frozenset({"credit"}))
    for index in range(1, 5):
        queue.offer(new_record(index, "k"))
    assert taken(queue, 2) == [1, 2]
    queue.offer(new_record(5, "k"))
    assert not queue.has_ready
    queue.release_lane("k", [])
    assert taken(queue) == [3, 4, 5]
    queue.release_lane("k", [])
    assert not queue.has_ready
    queue.offer(new_record(6, "k"))
    assert taken(queue) == [6]


@pytest.mark.scenario("S52")
def test_command_put_back_for_a_retry_stays_first_in_its_lane_and_waits_for_backoff() -> None:
    queue = DispatchQueue(frozenset({"credit"}))
    commands = [new_record(index, "k") for index in (1, 2, 3)]
    for each in commands:
        queue.offer(each)
    assert taken(queue, 2) == [1, 2]
    commands[0].state = CommandState.RETRY_WAIT
    commands[0].next_try_ns = 50
    queue.release_lane("k", commands[:2])
    assert not queue.has_ready
    assert queue.next_wake_ns() == 50
    queue.wake(49)
    assert not queue.has_ready
    queue.wake(50)
    assert queue.next_wake_ns() == 0
    assert taken(queue) == [1, 2, 3]


@pytest.mark.scenario("S52")
def test_batch_ends_at_a_command_that_cannot_start() -> None:
    queue = DispatchQueue(frozenset({"credit"}))
    waiting, doubtful = new_record(2, "k"), new_record(4, "m")
    waiting.state, waiting.next_try_ns = CommandState.RETRY_WAIT, 9
    doubtful.state = CommandState.IN_DOUBT
    for each in (
        new_record(1, "k"),
        waiting,
        new_record(3, "m"),
        doubtful,
        new_record(5, "m"),
        new_record(6, "n", "other"),
    ):
        queue.offer(each)
    assert taken(queue) == [1, 3]
    queue.release_lane("k", [])
    queue.release_lane("m", [])
    queue.wake(8)
    assert not queue.has_ready
    queue.wake(9)
    assert taken(queue) == [2]


@pytest.mark.scenario("S52")
@pytest.mark.parametrize("dead_blocks", [True, False])
def test_redrive_in_a_blocked_lane_moves_command_to_the_end(dead_blocks: bool) -> None:
    """The command was in doubt together with the lane's first command, so the queue still has its old position."""
    queue = DispatchQueue(frozenset({"credit"}), dead_blocks=dead_blocks)
    head, letter, last = (new_record(index, "k") for index in (1, 2, 3))
    head.state = letter.state = CommandState.IN_DOUBT
    for each in (head, letter, last):
        queue.offer(each)
    letter.state = CommandState.DEAD
    queue.changed(letter)
    letter.state, letter.lane_position = CommandState.COMMITTED, 10
    queue.redriven(letter)
    assert taken(queue) == []
    head.state = CommandState.SUCCEEDED
    queue.changed(head)
    assert taken(queue) == [3, 2]
    queue.release_lane("k", [])
    assert taken(queue) == []


def test_commands_that_are_redriven_together_leave_their_old_places_in_a_blocked_lane() -> None:
    queue = DispatchQueue(frozenset({"credit"}))
    head, first, second, last, earlier = (new_record(index, "k") for index in (2, 3, 4, 5, 1))
    head.state, earlier.lane_position = CommandState.IN_DOUBT, 6
    for each in (head, first, second, last, earlier):
        queue.offer(each)
    redrives = {second: 10, earlier: 11, first: 12}
    for each, position in redrives.items():
        placings = sorted({each.index, each.lane_position, position})
        each.rows = [HistoryRow(index, 0, CommandState.COMMITTED, 0, None, "") for index in placings]
        each.lane_position = position
    lane = queue._lanes["k"]
    for each in redrives:
        queue.redriven(each)
    assert queue._lanes["k"] is lane, "copying a long lane for each redrive stalls the leader"
    head.state = CommandState.SUCCEEDED
    queue.changed(head)
    assert taken(queue) == [5, 4, 1, 3]


@pytest.mark.parametrize("lane", ["", "k"])
@pytest.mark.parametrize("in_batch", [False, True])
def test_a_redriven_command_is_taken_once(lane: str, in_batch: bool) -> None:
    queue = DispatchQueue(frozenset({"credit"}))
    letter, other = new_record(1, lane), new_record(2, lane)
    queue.offer(letter)
    queue.offer(other)
    batch = queue.take(1) if in_batch else []
    letter.state = CommandState.DEAD
    queue.changed(letter)
    letter.state, letter.lane_position = CommandState.COMMITTED, 10
    queue.redriven(letter)
    queue.release(batch)
    found = taken(queue)
    assert (found if lane else sorted(found, reverse=True)) == [2, 1]
    assert taken(queue) == []


def test_a_command_resolved_for_a_retry_is_taken_once() -> None:
    queue = DispatchQueue(frozenset({"credit"}))
    queue.offer(resolved := new_record(1))
    resolved.state, resolved.next_try_ns = CommandState.RETRY_WAIT, 5
    queue.changed(resolved)
    queue.changed(resolved)
    assert taken(queue) == []
    queue.wake(5)
    assert taken(queue) == [1]
    queue.changed(resolved)
    queue.wake(6)
    assert taken(queue) == []


@pytest.mark.parametrize("seed", range(80))
def test_random_queue_operations_match_a_model(seed: int) -> None:
    """No command is lost or runs twice at once, and each lane runs in order, one batch at a time."""
    chance = random.Random(seed)
    queue = DispatchQueue(frozenset({"credit"}))
    commands: list[CommandRecord] = []
    under_way: list[list[CommandRecord]] = []
    now = 0
    for _ in range(200):
        move = chance.random()
        if move < 0.4 and len(commands) < 60:
            commands.append(new_record(len(commands) + 1, chance.choice(["", "k", "m"])))
            queue.offer(commands[-1])
        elif move < 0.7:
            queue.wake(now)
            ready = queue.has_ready
            batch = queue.take(chance.randint(1, 4))
            assert bool(batch) == ready
            busy = [each for other in under_way for each in other]
            for each in batch:
                assert each not in busy
                assert each.state in (CommandState.COMMITTED, CommandState.RETRY_WAIT)
                assert each.state is CommandState.COMMITTED or each.next_try_ns <= now
                if each.lane:
                    assert each.lane not in {other.lane for other in busy}
                    before = [other for other in commands[: each.index - 1] if other.lane == each.lane]
                    assert all(other.state in TERMINAL or other in batch for other in before)
            assert [each.index for each in batch if each.lane == "k"] == sorted(
                each.index for each in batch if each.lane == "k"
            )
            if batch:
                under_way.append(batch)
        elif under_way:
            batch = under_way.pop(chance.randrange(len(under_way)))
            failed: set[str] = set()
            for each in batch:
                if each.lane and each.lane in failed:
                    each.state = CommandState.COMMITTED
                elif chance.random() < 0.3:
                    each.state = CommandState.RETRY_WAIT
                    each.next_try_ns = now + chance.randint(0, 20)
                    failed.add(each.lane)
                else:
                    each.state = CommandState.SUCCEEDED
            queue.release(batch)
        now += chance.randint(0, 5)
    # Finish all commands, and check that the queue ends up empty.
    for batch in under_way:
        for each in batch:
            each.state = CommandState.SUCCEEDED
        for lane in {each.lane for each in batch if each.lane}:
            queue.release_lane(lane, [])
    for _ in range(200):
        queue.wake(now + 1000)
        for each in (batch := queue.take(3)):
            assert each.state not in TERMINAL
            each.state = CommandState.SUCCEEDED
        for lane in {each.lane for each in batch if each.lane}:
            queue.release_lane(lane, [])
    assert all(each.state is CommandState.SUCCEEDED for each in commands)
    assert not queue._lanes
    assert not queue._busy


# -- the verdict on an attempt --------------------------------------------------------------------


class Highest:
    """A ``ports.Randomness`` that always returns the upper bound."""

    def between(self, low: int, high: int) -> int:
        assert low == 0
        return high


POLICY = RetryPolicy(max_attempts=3, backoff_ns=100, backoff_max_ns=1000)


@pytest.mark.parametrize(
    ("status", "guarantee", "failures", "verdict", "pause"),
    [
        (AttemptStatus.SUCCEEDED, Guarantee.FENCED, 0, AttemptVerdict.SUCCEEDED, None),
        (AttemptStatus.FAILED, Guarantee.FENCED, 0, AttemptVerdict.FAILED, None),
        (AttemptStatus.RETRY, Guarantee.FENCED, 0, AttemptVerdict.RETRY, 100),
        (AttemptStatus.RETRY, Guarantee.NAKED, 1, AttemptVerdict.RETRY, 200),
        (AttemptStatus.RETRY, Guarantee.FENCED, 2, AttemptVerdict.DEAD, None),
        (AttemptStatus.UNKNOWN, Guarantee.FENCED, 1, AttemptVerdict.UNANSWERED, 200),
        (AttemptStatus.UNKNOWN, Guarantee.KEYED, 0, AttemptVerdict.UNANSWERED, 100),
        (AttemptStatus.RETRY, Guarantee.KEYED, 2, AttemptVerdict.DEAD, None),
        (AttemptStatus.UNKNOWN, Guarantee.KEYED, 2, AttemptVerdict.IN_DOUBT, None),
        (AttemptStatus.UNKNOWN, Guarantee.FENCED, 2, AttemptVerdict.IN_DOUBT, None),
        (AttemptStatus.UNKNOWN, Guarantee.NAKED, 0, AttemptVerdict.IN_DOUBT, None),
        (AttemptStatus.UNKNOWN, Guarantee.NAKED, 2, AttemptVerdict.IN_DOUBT, None),
        (AttemptStatus.DOUBT, Guarantee.KEYED, 0, AttemptVerdict.IN_DOUBT, None),
        (AttemptStatus.DOUBT, Guarantee.FENCED, 0, AttemptVerdict.IN_DOUBT, None),
        (AttemptStatus.NOT_ATTEMPTED, Guarantee.FENCED, 2, AttemptVerdict.NOT_ATTEMPTED, 100),
    ],
)
def test_verdict_depends_on_attempt_status_guarantee_and_failure_count(
    status: AttemptStatus, guarantee: Guarantee, failures: int, verdict: AttemptVerdict, pause: int | None
) -> None:
    judged = new_record(7)
    judged.failures = failures
    row = judge(
        judged,
        1,
        AttemptOutcome(status, b"result", "why", False),
        guarantee=guarantee,
        policy=POLICY,
        cluster_time_ns=5000,
        randomness=Highest(),
    )
    assert (row.index, row.attempt, row.verdict) == (7, 1, verdict)
    assert row.next_try_ns == (0 if pause is None else 5000 + pause)
    assert row.result == (b"result" if verdict is AttemptVerdict.SUCCEEDED else b"")


@pytest.mark.parametrize("guarantee", [Guarantee.KEYED, Guarantee.FENCED])
@pytest.mark.parametrize("tells", [True, False])
@pytest.mark.parametrize("replayed", [True, False])
@pytest.mark.parametrize("maybe_applied", [True, False])
def test_permanent_failure_after_unanswered_attempt_is_in_doubt(
    guarantee: Guarantee, tells: bool, replayed: bool, maybe_applied: bool
) -> None:
    """An HTTP 403 does not show whether the API carried out an earlier request."""
    row = judge(
        new_record(7),
        2,
        AttemptOutcome(AttemptStatus.FAILED, b"", "403", replayed),
        guarantee=guarantee,
        policy=POLICY,
        cluster_time_ns=5000,
        randomness=Highest(),
        refusal_is_definite=tells,
        doubt=Doubt.UNANSWERED if maybe_applied else Doubt.NONE,
    )
    certain = not maybe_applied or (tells and guarantee is Guarantee.FENCED)
    expected = AttemptVerdict.FAILED if certain else AttemptVerdict.IN_DOUBT
    assert row.verdict == (AttemptVerdict.REJECTED if replayed else expected)


@pytest.mark.parametrize(("asked", "pause"), [(0, 100), (50, 100), (700, 700)])
def test_retry_after_lengthens_the_backoff(asked: int, pause: int) -> None:
    row = judge(
        new_record(7),
        1,
        AttemptOutcome(AttemptStatus.RETRY, b"", "too many", False, asked),
        guarantee=Guarantee.KEYED,
        policy=POLICY,
        cluster_time_ns=5000,
        randomness=Highest(),
    )
    assert (row.verdict, row.next_try_ns) == (AttemptVerdict.RETRY, 5000 + pause)


def test_command_age_counts_from_its_first_attempt_or_from_submission_if_that_attempt_is_unknown() -> None:
    old = new_record(7)
    old.lane_position = 7
    old.submitted_ns = 100
    old.attempt, old.lost_attempts = 3, 1
    rows = [HistoryRow(place, 200 * place, CommandState.DISPATCHED, place, None, "") for place in (1, 2, 3)]
    old.rows += rows
    assert began_ns(old) == 200
    # If the history was trimmed, the first attempt may be missing, so the submission time is used.
    del old.rows[-3]
    assert began_ns(old) == 100


def test_age_counts_from_first_attempt_after_a_redrive() -> None:
    old = new_record(7)
    old.submitted_ns, old.attempt, old.lane_position = 100, 1, 20
    old.rows += [
        HistoryRow(8, 200, CommandState.DISPATCHED, 1, None, ""),
        HistoryRow(9, 300, CommandState.DEAD, 1, None, "503"),
        HistoryRow(20, 5000, CommandState.COMMITTED, 1, None, "redriven"),
    ]
    assert began_ns(old) == 5000
    old.attempt, old.lost_attempts = 3, 1
    old.rows += [HistoryRow(21 + number, 6000 + number, CommandState.DISPATCHED, number, None, "") for number in (2, 3)]
    assert began_ns(old) == 6002
    del old.rows[-3:-1]
    assert began_ns(old) == 100, "what is lost of its history may have been older"


def test_skipped_or_suspended_attempt_gets_no_backoff() -> None:
    for error, suspended in (("", False), ("down", True)):
        row = judge(
            new_record(7),
            5,
            AttemptOutcome(AttemptStatus.NOT_ATTEMPTED, b"", error, False),
            guarantee=Guarantee.FENCED,
            policy=POLICY,
            cluster_time_ns=5000,
            randomness=Highest(),
            suspended=suspended,
        )
        assert (row.verdict, row.next_try_ns) == (AttemptVerdict.NOT_ATTEMPTED, 0)


def test_backoff_is_capped_and_errors_are_truncated() -> None:
    assert [POLICY.pause_ns(failures, Highest()) for failures in (0, 1, 2, 3, 4, 1000)] == [
        100, 200, 400, 800, 1000, 1000
    ]  # fmt: skip
    row = judge(
        new_record(1),
        1,
        AttemptOutcome(AttemptStatus.FAILED, b"", "x" * 5000, False),
        guarantee=Guarantee.FENCED,
        policy=POLICY,
        cluster_time_ns=0,
        randomness=Highest(),
    )
    assert len(row.error) == 1000


def test_tokens_order_by_incarnation_first() -> None:
    assert FencingToken(2, 1) > FencingToken(1, 99) > FencingToken(1, 98)


def test_cancelled_command_neither_counts_as_waiting_in_a_blocked_lane_nor_hides_one_that_is() -> None:
    queue, (head, due, later, last) = DispatchQueue(frozenset({"credit"})), (new_record(n, "k") for n in range(4))
    head.state, later.not_before_ns = CommandState.IN_DOUBT, 99
    for each in (head, due, later):
        queue.offer(each)
    assert queue.obstacle(0, 5) is head
    due.state = later.state = CommandState.CANCELLED
    assert queue.obstacle(0, 5) is None
    queue.offer(last)
    assert queue.obstacle(0, 5) is head


@pytest.mark.parametrize("lanes", [False, True])
def test_commands_that_are_cancelled_long_before_their_time_do_not_pile_up(lanes: bool) -> None:
    queue, chance, kept = DispatchQueue(frozenset({"credit"})), random.Random(1), []
    for index, time_ns in enumerate(chance.sample(range(10, 10**6), 10_000), 1):
        command = new_record(index, f"k{index}" if lanes else "")
        command.not_before_ns = time_ns
        queue.offer(command)
        if index % 10:
            command.state = CommandState.CANCELLED
            queue.changed(command)
        else:
            kept.append((time_ns, index))
    assert len(queue._scheduled) < 2 * len(kept)
    for time_ns, index in sorted(kept):
        queue.wake(time_ns)
        assert taken(queue) == [index]


def test_command_that_has_just_come_due_is_the_newest_of_its_line_however_long_ago_it_was_submitted() -> None:
    queue, side = DispatchQueue(frozenset({"credit"})), SideLine("credit", 0, None)
    for each in map(new_record, range(1, 5)):
        each.submitted_ns, each.not_before_ns = each.index, 9 if each.index == 1 else 0
        queue.offer(each)
    queue.wake(9)
    assert queue.take(9, lambda _: side) == []
    assert [queue.take(1, lambda _: side, side, newest=True)[0].index for _ in range(2)] == [1, 4]
