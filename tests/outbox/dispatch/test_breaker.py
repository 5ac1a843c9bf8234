"""The circuit breakers, with a real queue and a scripted target, but without a cluster."""

import random
from itertools import pairwise

import pytest

from fencepost.outbox.dispatch.choosing.breaker import STRIKES, Breakers
from fencepost.outbox.dispatch.choosing.queue import DispatchQueue
from fencepost.outbox.dispatch.policy import RetryPolicy
from fencepost.outbox.resource import AttemptOutcome, AttemptStatus
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.record import CommandRecord, HistoryRow

MS, S = 10**6, 10**9
EFFECTS = ("mail", "text", *(f"effect{number}" for number in range(20)))
DONE = AttemptOutcome(AttemptStatus.SUCCEEDED, b"null", "", False)
DECLINED = AttemptOutcome(AttemptStatus.FAILED, b"", "HTTP 402", False)
ERROR = AttemptOutcome(AttemptStatus.UNKNOWN, b"", "HTTP 503", False)


def busy(seconds):
    return AttemptOutcome(AttemptStatus.RETRY, b"", "HTTP 429", False, seconds * S)


class Target:
    """Plays the dispatcher and the target. A command gets ``failure`` while its id starts with ``failing``."""

    def __init__(self, *, concurrency=8, batch=1, naked=False, **policy):
        self.queue, self.breakers = DispatchQueue(frozenset(EFFECTS)), Breakers(RetryPolicy(**policy))
        self.concurrency, self.batch, self.naked = concurrency, batch, naked
        self.failing, self.failure, self.failure_ns = "bad", ERROR, 10 * MS
        self.now, self.commands, self.running, self.calls, self.waits = S, [], [], [], {}

    def submit(self, name, count=1, effect="mail", lane=""):
        for _ in range(count):
            index = len(self.commands) + 1
            command = CommandRecord(f"{name}{index}", "api", effect, lane, b"", b"", index, 1, self.now)
            command.lane_position = index
            self.enter(command, CommandState.COMMITTED)
            self.commands.append(command)
            self.queue.offer(command)
        return command

    def enter(self, command, state):
        command.state, command.stored_digest = state, b"expanded"
        command.rows = [*(command.rows or ()), HistoryRow(command.index, self.now, state, command.attempt, None, "")]

    def run(self, seconds):
        """Let time pass, waking only when the breakers or the queue ask for it. Returns the number of calls."""
        end, before = self.now + int(seconds * S), len(self.calls)
        while self.now < end:
            for call in [each for each in self.running if each[0] <= self.now]:
                self.running.remove(call)
                self.finish(*call[1:])
            self.queue.wake(self.now)
            due = self.start_calls()
            self.now = min(filter(None, [end, due, self.queue.next_wake_ns(), *(each[0] for each in self.running)]))
        return len(self.calls) - before

    def start_calls(self):
        while len(self.running) < self.concurrency:
            commands = self.breakers.take(self.queue, self.batch, self.concurrency, self.now)
            if not commands:
                return self.breakers.due_ns(self.queue, self.concurrency, self.now)
            for command in commands:
                assert command.state in (CommandState.COMMITTED, CommandState.RETRY_WAIT)
                command.attempt += 1
                self.enter(command, CommandState.DISPATCHED)
            outcomes = [self.failure if each.operation_id.startswith(self.failing) else DONE for each in commands]
            self.running.append((self.now + (self.failure_ns if ERROR in outcomes else 10 * MS), commands, outcomes))
            self.calls.append((self.now, commands))
        return 0

    def finish(self, commands, outcomes):
        self.breakers.ended(commands, outcomes, self.now, naked=self.naked)
        for command, outcome in zip(commands, outcomes, strict=True):
            command.error = outcome.error
            if outcome == ERROR and command.attempt == self.breakers.policy.max_attempts:
                self.enter(command, CommandState.DEAD)
            elif outcome in (DONE, DECLINED):
                self.enter(command, CommandState.SUCCEEDED if outcome == DONE else CommandState.FAILED)
                self.waits[command] = (self.now - command.submitted_ns) / S
            else:
                self.enter(command, CommandState.RETRY_WAIT)
                command.next_try_ns = self.now + max(outcome.pause_ns, min(50 * MS << command.attempt, 2 * S))
        self.queue.release(commands)

    def wait_of(self, effect="mail"):
        """The seconds that a new command takes to succeed."""
        command = self.submit("good", effect=effect)
        for _ in range(200):
            if command not in self.waits:
                self.run(0.5)
        return self.waits[command]

    def gaps(self, calls):
        return [(later[0] - earlier[0]) / S for earlier, later in pairwise(self.calls[-calls:])]


# -- a target that is down ------------------------------------------------------------------------


@pytest.mark.parametrize(("effects", "each"), [(1, 200), (3, 70), (20, 2)])
def test_target_that_is_down_gets_two_calls_a_second_in_all_and_recovers(effects, each):
    target = Target()
    for effect in EFFECTS[:effects]:
        target.submit("bad", each, effect)
    assert target.run(0.4) <= 5 + effects * min(each, 8), "each effect needs one round of calls to fail"
    assert min(target.gaps(target.run(30))) >= 0.5
    assert target.breakers.is_down(target.now)
    assert target.breakers.holds_back(target.queue)
    target.failing = ()
    target.run(5)
    assert len(target.waits) == effects * each
    assert not target.breakers.holds_back(target.queue)


def test_probes_are_spread_over_the_commands_and_slow_down_when_they_repeat_one():
    target = Target()
    target.submit("bad", 20)
    target.run(60)
    assert {each.attempt for each in target.commands} == {1, 2}
    assert target.gaps(3) == [4.01, 4.01]


def test_outage_after_an_answer_costs_each_command_one_attempt():
    target = Target()
    target.wait_of()
    target.submit("bad", 200)
    target.run(1)
    assert not target.breakers.is_down(target.now)
    target.run(4)
    assert sum(each.attempt - 1 for each in target.commands) <= 3
    target.submit("bad", 200)
    assert target.run(5) <= 10
    assert target.breakers.is_down(target.now)


@pytest.mark.parametrize("how", [{"naked": True}, {"max_attempts": 1}])
def test_commands_that_have_a_single_attempt_keep_it_in_an_outage(how):
    target = Target(**how)
    target.wait_of()
    target.submit("bad", 200)
    assert target.run(20) <= 8 + 5 + 7
    assert target.wait_of() < 5


@pytest.mark.parametrize("max_attempts", [1, 3])
def test_outage_does_not_run_through_a_single_lane(max_attempts):
    target = Target(max_attempts=max_attempts)
    target.submit("bad", 200, lane="k")
    target.run(2)
    assert min(target.gaps(target.run(30))) >= 0.5
    assert sum(each.state is CommandState.DEAD for each in target.commands) <= 15


def test_backoff_max_bounds_the_pause_between_probes():
    target = Target(backoff_max_ns=50 * MS)
    target.submit("bad", 200)
    target.run(30)
    assert target.gaps(3) == [0.06, 0.06]


def test_rejections_open_no_breaker():
    target = Target()
    target.failure = DECLINED
    target.submit("bad", 100)
    assert target.run(0.2) == 100


def test_probe_that_hangs_does_not_hide_a_recovery():
    target = Target()
    target.submit("bad", 50)
    target.run(1)
    target.failure_ns = 300 * S
    target.run(1)
    target.failing = ()
    target.run(1)
    assert len(target.waits) >= 47


def test_backlog_gets_all_calls_after_a_recovery():
    target = Target()
    target.submit("bad", 2000)
    target.run(2)
    target.failing = ()
    target.run(1)
    assert len(target.running) == 8


# -- the failures of others -----------------------------------------------------------------------


@pytest.mark.parametrize("batch", [1, 16])
def test_broken_effect_with_a_backlog_delays_no_other_and_gets_only_probes(batch):
    target = Target(batch=batch)
    target.submit("bad", 5000, "text")
    assert target.wait_of("mail") < 0.1
    before = sum(each.attempt for each in target.commands[:5000])
    assert max(target.wait_of("mail") for _ in range(20)) == 0.01
    assert sum(each.attempt for each in target.commands[:5000]) - before <= 20
    assert not target.breakers.is_down(target.now)


def test_batch_does_not_follow_a_lane_into_a_broken_effect():
    target = Target(batch=16, concurrency=1)
    target.submit("bad", 200, "text")
    target.run(0.2)
    first, second = target.submit("good", lane="k"), target.submit("bad", 1, "text", "k")
    target.run(0.1)
    assert (first.attempt, second.attempt) == (1, 0)


@pytest.mark.parametrize(("concurrency", "longest_s"), [(16, 0.01), (2, 0.01), (1, 3.01)])
def test_probes_that_time_out_leave_calls_for_other_effects(concurrency, longest_s):
    target = Target(concurrency=concurrency)
    target.submit("bad", 500, "text")
    target.run(1)
    target.failure_ns = 3 * S if concurrency == 1 else 60 * S
    assert max(target.wait_of("mail") for _ in range(40)) <= longest_s


@pytest.mark.parametrize(("concurrency", "effect", "backlog"), [(16, "mail", 500), (2, "mail", 500), (8, "text", 8)])
def test_probes_that_hang_keep_no_likelier_command_from_being_probed(concurrency, effect, backlog):
    target = Target(concurrency=concurrency)
    target.submit("bad", backlog, "text")
    target.run(1)
    target.failure_ns = 90 * S
    target.run(40)
    target.failure_ns = 10 * MS
    target.submit("bad", 1, effect)
    target.run(0.1)
    assert target.wait_of(effect) < 1


@pytest.mark.parametrize("place", [0, 500, 1000])
def test_command_among_failing_ones_runs_at_once_if_the_target_has_lately_answered(place):
    target = Target()
    target.wait_of()
    target.run(2)
    for number in range(1001):
        target.submit("good" if number == place else "bad")
    target.run(2)
    assert len(target.waits) == 2


@pytest.mark.parametrize(("before", "after"), [(1000, 0), (1000, 3), (10, 1000)])
def test_probes_find_a_good_command_near_either_end_of_the_backlog(before, after):
    target = Target()
    for number in range(before + 1 + after):
        target.submit("good" if number == before else "bad")
    target.run(5)
    assert len(target.waits) == 1


def test_retries_of_bad_customers_follow_their_own_backoff_while_others_are_answered():
    target = Target()
    target.submit("bad", 100)
    assert max(target.wait_of() for _ in range(20)) < 1
    assert min(each.attempt for each in target.commands[:100]) >= 6


def test_retries_that_time_out_leave_calls_for_other_customers():
    target = Target()
    target.wait_of()
    target.submit("bad", 100)
    target.run(1)
    target.failure_ns = 60 * S
    assert max(target.wait_of() for _ in range(20)) < 1


def test_slow_retry_counts_as_one_call_however_often_its_command_has_failed():
    target = Target()
    slow = target.submit("bad")
    while slow.attempt < 6:
        target.run(0.05)
    target.failure_ns = 60 * S
    target.run(3)
    target.failure_ns = 10 * MS
    unlucky = target.submit("bad")
    target.run(0.05)
    target.failing = ()
    target.run(1)
    assert (slow.state, unlucky.state) == (CommandState.DISPATCHED, CommandState.SUCCEEDED)


def test_lanes_whose_commands_die_one_by_one_do_not_take_every_probe():
    target = Target(max_attempts=1)
    for lane in "abcde":
        target.submit("bad", 200, lane=lane)
    target.run(20)
    target.failure_ns = S
    while not target.running:
        target.run(0.1)
    assert target.wait_of() <= 5


@pytest.mark.parametrize("failure", [ERROR, busy(3)])
@pytest.mark.parametrize("attempts", [1, 4])
def test_due_retry_is_probed_while_new_commands_keep_failing(failure, attempts):
    target = Target()
    target.failing, target.failure = ("bad", "slow"), failure
    slow = target.submit("slow")
    while slow.attempt < attempts or not 0 < slow.next_try_ns - target.now < 60 * MS:
        target.run(0.02)
    target.failing = "bad"
    for _ in range(20):
        target.submit("bad", 6)
        target.run(0.25)
    assert slow in target.waits


def test_retry_waits_for_two_probes_for_each_that_was_due_before_it():
    target = Target()
    target.submit("bad", 8)
    for _ in range(8 * 2 * 9):
        target.submit("bad", 2)
        target.run(0.5)
    assert min(each.attempt for each in target.commands[:8]) >= 2
    assert min(target.gaps(100)) >= 0.5
    assert sum(each.attempt - 1 for each in target.commands if each.attempt) <= 20, "the outage must spare attempts"


# -- Retry-After ----------------------------------------------------------------------------------


def test_retry_after_of_one_lane_holds_only_that_lane():
    target = Target()
    target.failure = busy(45)
    target.submit("bad", 10, lane="noisy")
    assert target.run(100) == 3
    assert target.wait_of() == 0.01


@pytest.mark.parametrize(
    ("asked_s", "policy", "held_s"), [(8, {}, 8), (45, {}, 45), (3600, {}, 60), (45, {"backoff_max_ns": 2 * S}, 2)]
)
def test_retry_after_of_two_lanes_holds_their_effect_for_a_limited_time(asked_s, policy, held_s):
    target = Target(**policy)
    target.wait_of()
    target.failure = busy(asked_s)
    target.submit("bad", 2)
    target.run(0.02)
    waiting = target.submit("good")
    assert target.wait_of("text") == 0.01
    assert target.breakers.is_deferred("mail", target.now)
    target.run(held_s)
    assert target.waits[waiting] == held_s


def test_effect_is_held_only_as_long_as_both_lanes_are():
    target = Target()
    for seconds in (3600, 2):
        target.failure = busy(seconds)
        target.submit("bad")
        target.run(0.02)
    assert target.wait_of() == 2


def test_lanes_that_are_asked_to_wait_again_while_others_are_answered_hold_nothing():
    target = Target()
    target.failure = busy(8)
    target.submit("bad", 2)
    target.run(0.02)
    target.wait_of()
    target.run(1)
    assert max(target.wait_of() for _ in range(60)) == 0.01


def test_operator_ends_the_hold_of_one_effect_and_a_reload_ends_none():
    target = Target()
    target.failure = busy(30)
    for effect in ("mail", "text"):
        target.submit("bad", 2, effect)
    target.run(1)
    target.breakers.probe_soon(end_deferrals=False)
    wanted = target.submit("good")
    target.submit("bad", 5)
    assert target.run(1) == 0
    target.queue.retried(wanted)
    target.breakers.probe_soon(wanted)
    target.run(0.1)
    assert target.calls[4][1] == [wanted]
    assert target.breakers.is_deferred("text", target.now)


# -- calls that raise -----------------------------------------------------------------------------


@pytest.mark.parametrize(("outage", "sizes"), [(False, [4, 1, 1, 1, 1]), (True, [4, 4, 1, 1, 1])])
def test_commands_of_a_call_that_raised_are_retried_alone(outage, sizes):
    target = Target(batch=16)
    target.submit("bad", 4)
    assert not target.breakers.blames(target.commands, outage=outage)
    target.run(0.5)
    assert [len(commands) for _, commands in target.calls[:5]] == sizes
    assert target.breakers.blames(target.commands[:1], outage=outage) is not outage


def test_command_is_blamed_for_an_outage_only_if_others_are_answered_between_its_attempts():
    target = Target()
    bad = target.submit("bad")
    for _ in range(10):
        target.run(3)
        assert not target.breakers.blames([bad], outage=True)
    target.failure = busy(100)
    target.run(3)
    target.wait_of()
    assert [target.breakers.blames([bad], outage=True) for _ in range(STRIKES)] == [False, False, True]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_no_command_is_lost_or_runs_twice_whatever_fails(seed):
    chance = random.Random(seed)
    target = Target(concurrency=chance.choice([1, 4]), backoff_max_ns=chance.choice([S, 30 * S]))
    for _ in range(60):
        target.failing, target.failure = chance.choice(["", "bad", ()]), chance.choice([ERROR, busy(2)])
        name, lane = chance.choice(["good", "bad"]), chance.choice(["", "", "k", "m"])
        target.submit(name, chance.randint(1, 6), chance.choice(EFFECTS[:3]), lane)
        target.queue.retried(wanted := chance.choice(target.commands))
        target.breakers.probe_soon(wanted)
        target.run(chance.choice([0.005, 0.3, 6, 100]))
    target.failing = ()
    target.run(15)
    assert len(target.waits) == len(target.commands)
    assert target.queue.is_empty
    for lane in "km":
        order = [each.index for each in target.waits if each.lane == lane]
        assert order == sorted(order)


def test_retries_of_commands_that_failed_without_raising_stay_in_one_batch():
    target = Target(batch=16)
    target.submit("bad", 4)
    target.run(0.5)
    assert [len(commands) for _, commands in target.calls[:3]] == [4, 4, 4]
