"""The rule of progress, with every known cause removed from the health function."""

from functools import partial

import pytest

from fencepost.base.errors import ResourceUnavailable
from fencepost.outbox.dispatch.policy import DispatchPolicy, OnDead, RetryPolicy
from fencepost.outbox.dispatch.progress_watch import QUEUED_EXAMINED, UNDEFINED_NAMES_MAX
from fencepost.outbox.dispatch.proposing import propose
from fencepost.outbox.dispatch.scans import SLICE
from fencepost.outbox.dispatch.sources import SourceGate
from fencepost.outbox.handlers import Permanent, Retryable
from fencepost.outbox.health import findings
from fencepost.outbox.health.facts import Facts, SourceFacts
from fencepost.outbox.health.progress import CRASH_LOOP_TERMS, RATE_RESTARTS
from fencepost.outbox.requests import SubmitRequest, Wait
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.codec import Command, Enqueued, Uncertain, encode
from fencepost.outbox.state.enqueued import add_enqueued
from fencepost.outbox.state.on_end import OnEnd
from fencepost.outbox.state.record import AT_REST
from fencepost.raft.core.events import TakeSnapshot
from fencepost.resources.common.outcomes import waits

from ...world import ONE, THREE, ResourceSpec, World

pytestmark = pytest.mark.slow

S = 1_000_000_000
STALL_S = 8


@pytest.fixture(autouse=True)
def only_progress(monkeypatch):
    monkeypatch.setattr(findings, "known_causes", lambda facts: ())


class Shop(World):
    """A target that raises ``error`` for the commands whose id starts with "bad"."""

    def __init__(self, error=None, *, voters=ONE, guarantee=Guarantee.KEYED, attempts=10_000, backoff_ns=S, **dispatch):
        self.failure, policy = error, RetryPolicy(max_attempts=attempts, backoff_max_ns=backoff_ns)
        spec = {"guarantee": guarantee, "policy": policy, "dispatch": DispatchPolicy(**dispatch)}
        effects = {"credit": self._call, "note": self._call}
        super().__init__(ResourceSpec(effects=effects, concurrency=2, batch_limit=1, **spec), voters=voters)
        self.stall_after_ns = STALL_S * S

    def _call(self, attempt):
        if self.failure and attempt.operation_id.startswith("bad"):
            raise self.failure
        return b"null"

    def order(self, *names, **how):
        self.submit(self.leader(), *names, wait=Wait.COMMITTED, **how)

    def schedule(self, name, after_s, lane=""):
        leader = self.leader()
        command = Command(name, "ledger", "credit", lane, b"{}", leader.loop.cluster_time_ns() + int(after_s * S))
        leader.process.loop.call_soon(leader.service.submit, self.connection, [SubmitRequest(9999, 1, encode(command))])

    def stalled(self):
        found = self.reply(self.leader(), "status")["findings"]
        return [each["command"] for each in found if each["cause"] == "stalled"]

    def alarms(self):
        return [line["error"] for line in self.logged("needs_attention") if line["cause"] == "stalled"]

    def trade(self, seconds, *, busy=True):
        for _ in range(seconds):
            if busy:
                self.order(f"good-{self.now_ns}")
            self.advance(1)

    def replace_leader(self, *, snapshot=False):
        if snapshot:
            self.leader().loop.feed(TakeSnapshot(self.leader().loop.now()))
            self.advance(0.2)
            assert self.leader().raft.snapshot
        name = self.leader().name
        self.crash(name)
        if self.voters != ONE:
            self.leader(other_than=name)
        self.start(name)
        self.active_leader()


def plain(shop):
    shop.order("bad")


def behind(shop):
    shop.order("bad", "next", lane="k")


def hung(shop):
    resource = shop.leader().resource
    resource.hold_after = True
    shop.order("bad")
    shop.until(lambda: resource.held)
    resource.hold_after = False


def all_hung(shop):
    shop.leader().resource.hold_after = True
    shop.order("bad", "other", "queued")


def draining(shop):
    hung(shop)
    shop.leader().reload("ledger")


def unclaimed(shop):
    shop.leader().resource.hang_claims = True
    shop.leader().effects.acting.claim_again("ledger")
    shop.order("bad")


def unreachable(shop):
    def connect(token, attempts):
        raise ResourceUnavailable("the connection was refused")

    shop.leader().resource.watch = connect
    shop.order("bad")


def turned_away(shop):
    inner = shop.leader().resource.inner
    apply = inner._apply
    inner._apply = lambda *call: waits("no such table") if call[-1].operation_id == "bad" else apply(*call)
    shop.order("bad")


def unread_source(shop):
    gate = SourceGate()
    gate.cleared_ns, gate.late_source = 0, "app"
    shop.leader().effects.set_gate(gate)
    shop.schedule("bad", 0.1)


def lost_by_the_queue(shop):
    queue = shop.leader().effects.acting.session("ledger").dispatcher.queue
    offer = queue.offer
    queue.offer = lambda command: command.operation_id == "bad" or offer(command)
    shop.order("bad")


STALLS = {
    "failing": (plain, {"error": Retryable("503")}),
    "failing so fast that its history is trimmed": (plain, {"error": Retryable("503"), "backoff_ns": S // 20}),
    "failing under a rate": (plain, {"error": Retryable("503"), "interval_ns": S // 5}),
    "told to wait": (plain, {"error": Retryable("429", after_s=600)}),
    "behind a dead letter": (behind, {"error": Retryable("503"), "attempts": 1, "on_dead": OnDead.BLOCK}),
    "behind a doubt": (behind, {"error": OSError("reset"), "guarantee": Guarantee.NAKED}),
    "undefined effect": (lambda shop: shop.order("bad", effect="refund"), {}),
    "undefined resource": (lambda shop: shop.order("bad", resource="gone"), {}),
    **{
        each.__name__: (each, {})
        for each in (hung, all_hung, draining, unclaimed, unreachable, turned_away, unread_source, lost_by_the_queue)
    },
}


@pytest.mark.parametrize("busy", [False, True], ids=["quiet", "busy"])
@pytest.mark.parametrize("stall", STALLS)
def test_progress_alone_reports_each_stall(stall, busy):
    begin, settings = STALLS[stall]
    with Shop(**settings) as shop:
        shop.active_leader()
        begin(shop)
        shop.advance(0.2)
        shop.trade(STALL_S - 1, busy=busy)
        assert shop.stalled() == []
        shop.trade(1, busy=busy)
        for _ in range(4):
            shop.trade(1, busy=busy)
            assert shop.stalled() == ["next" if begin is behind else "bad"]
        assert len(shop.alarms()) == 1


def test_follow_up_that_gets_no_log_index_is_reported_with_its_command():
    shop = Shop()
    shop.on_end = {("ledger", "credit"): OnEnd("ledger", "note")}
    with shop:
        shop.active_leader().effects.acting._follow_ups.enqueue = lambda: None
        shop.order("order-1")
        shop.advance(STALL_S + 1)
        [alarm] = shop.alarms()
        assert alarm.startswith("the follow-up of 'order-1' has not advanced")


def test_cancellation_that_gets_no_log_index_does_not_make_its_finished_command_stalled():
    with Shop() as shop:
        leader = shop.active_leader()
        shop.order("order-1")
        leader.effects.acting._follow_ups.enqueue = lambda: None
        cancellation = Enqueued(1, 0, 1, leader.loop.cluster_time_ns(), "order-1", cancels=True)
        leader.machine.index_queue["\n1:0"] = cancellation
        shop.advance(STALL_S + 1)
        assert [(each.subject, each.command) for each in leader.health.findings()] == [("cluster", "")]


@pytest.mark.parametrize("hidden_by", ["cancellations", "a pause"])
def test_queue_that_gets_no_log_indexes_is_reported_whatever_it_begins_with(hidden_by):
    with Shop() as shop:
        leader = shop.active_leader()
        leader.effects.acting._follow_ups.enqueue = lambda: None
        if hidden_by == "a pause":
            shop.reply(leader, "resource.pause", name="ledger")
        made = partial(Enqueued, 1, term=1, time_ns=leader.loop.cluster_time_ns())
        cancellations = QUEUED_EXAMINED if hidden_by == "cancellations" else 0
        add_enqueued(leader.machine, [made(at, id="gone", cancels=True) for at in range(cancellations)])
        add_enqueued(leader.machine, [made(cancellations, id="a", resource="ledger", effect="credit", payload=b"{}")])
        shop.advance(STALL_S - 1)
        assert shop.alarms() == []
        shop.advance(2)
        [stall] = [each for each in leader.health.findings() if each.cause == "stalled"]
        assert (shop.alarms(), stall.remedy) == ([stall.message], "fencepost cluster step-down")
        leader.loop.step_down("the remedy")
        shop.until(lambda: leader.record("a"))
        shop.advance(1)
        assert shop.stalled() == []


REPLACEMENTS = pytest.mark.parametrize(
    ("voters", "snapshot"), [(ONE, False), (ONE, True), (THREE, False)], ids=["restart", "snapshot", "failover"]
)


@REPLACEMENTS
@pytest.mark.parametrize("stall", ["failing", "undefined effect", "behind a doubt"])
def test_new_leaders_do_not_hide_a_stall(stall, voters, snapshot):
    begin, settings = STALLS[stall]
    with Shop(voters=voters, **settings) as shop:
        shop.active_leader()
        begin(shop)
        for _ in range(3):
            shop.trade(3)
            shop.replace_leader(snapshot=snapshot)
        assert shop.stalled() == ["next" if begin is behind else "bad"]


def test_restart_does_not_give_a_hanging_command_more_time(monkeypatch):
    with Shop() as shop:
        monkeypatch.setattr(type(shop.active_leader().resource), "execute", lambda self, *call: self._travel(True))
        shop.order("bad")
        shop.advance(STALL_S - 2)
        shop.replace_leader()
        shop.advance(2)
        assert (shop.leader().record("bad").attempt, shop.stalled()) == (2, ["bad"])


def test_cancelling_later_commands_of_a_lane_is_no_progress_and_cancelling_its_first_is():
    with Shop(Retryable("503", after_s=600)) as shop:
        leader = shop.active_leader()
        shop.order("bad", "bad-too", "last", lane="k")
        shop.advance(STALL_S + 1)
        shop.reply(leader, "command.cancel", id="last")
        assert shop.stalled() == ["bad"]
        shop.reply(leader, "command.cancel", id="bad")
        shop.advance(1)
        assert shop.stalled() == []


def test_cancelling_a_later_command_of_a_lane_does_not_undo_the_progress_of_cancelling_its_first():
    with Shop() as shop:
        leader = shop.active_leader()
        shop.order("first", "second", "last", lane="k", effect="refund")
        shop.advance(STALL_S + 1)
        for name in ("first", "last"):
            shop.reply(leader, "command.cancel", id=name)
        shop.advance(1)
        assert shop.stalled() == []


def test_discarding_an_old_dead_letter_is_no_progress():
    with Shop(Retryable("503"), attempts=1) as shop:
        leader = shop.active_leader()
        shop.order("bad")
        shop.order("waiting", effect="refund")
        shop.advance(STALL_S + 1)
        shop.reply(leader, "command.discard", id="bad")
        assert shop.stalled() == ["waiting"]


@pytest.mark.parametrize("snapshot", [False, True])
@pytest.mark.parametrize(("on_dead", "stalled"), [(OnDead.CONTINUE, ["next"]), (OnDead.BLOCK, [])])
def test_discarding_a_dead_letter_advances_its_lane_only_if_it_has_blocked_it(on_dead, stalled, snapshot):
    with Shop(Retryable("503"), attempts=1, on_dead=on_dead) as shop:
        shop.active_leader()
        shop.order("bad", lane="k")
        shop.order("next", lane="k", effect="refund")
        shop.advance(0.2)
        for _ in range(CRASH_LOOP_TERMS):
            shop.replace_leader()
        shop.advance(STALL_S + 1)
        assert shop.stalled() == ["next"]
        shop.reply(shop.leader(), "command.discard", id="bad")
        if snapshot:
            shop.replace_leader(snapshot=True)
        assert shop.stalled() == stalled


def test_findings_for_undefined_names_are_bounded():
    with Shop() as shop:
        shop.active_leader()
        for number in range(UNDEFINED_NAMES_MAX + 1):
            shop.order(str(number), resource=f"typo-{number}")
        shop.advance(STALL_S + 1)
        assert len(shop.stalled()) == UNDEFINED_NAMES_MAX


def test_stall_is_found_behind_more_commands_than_one_turn_visits():
    with Shop() as shop:
        shop.active_leader()
        for number in range(2 * SLICE):
            shop.schedule(f"later-{number}", 600)
        shop.order("bad", effect="refund")
        shop.advance(STALL_S + 2)
        assert shop.stalled() == ["bad"]


@REPLACEMENTS
@pytest.mark.parametrize("lanes", [[""], ["k"], ["k", "", "m"]], ids=["no lane", "one lane", "mixed"])
def test_backlog_that_drains_raises_no_alarm(lanes, voters, snapshot):
    with Shop(voters=voters, interval_ns=S) as shop:
        shop.active_leader()
        for lane in lanes:
            shop.order(*(f"{lane}-{number}" for number in range(36 // len(lanes))), lane=lane)
            shop.advance(0.2)
        shop.advance(2 * STALL_S)
        shop.replace_leader(snapshot=snapshot)
        assert shop.stalled() == []
        shop.settle(within_s=30)
        assert shop.alarms() == []


@pytest.mark.parametrize("archived", [False, True])
def test_backlog_that_has_outlasted_many_leaders_raises_no_alarm_after_a_snapshot(archived):
    with Shop(interval_ns=2 * S) as shop:
        shop.active_leader()
        shop.order(*map(str, range(20)))
        for _ in range(CRASH_LOOP_TERMS + 1):
            shop.advance(3)
            shop.replace_leader()
        shop.advance(3)
        shop.until(lambda: bool(shop.leader().machine.ended) is not archived, within_s=20)
        shop.replace_leader(snapshot=True)
        assert (shop.stalled(), shop.alarms()) == ([], [])


@pytest.mark.parametrize("first_is", ["archived", "dead", "redriven"])
def test_snapshot_tells_when_a_command_became_the_first_of_its_lane(first_is):
    with Shop(Retryable("503") if first_is != "archived" else None, attempts=1) as shop:
        shop.active_leader()
        shop.schedule("bad", 3 * STALL_S, lane="k")
        shop.advance(0.1)
        shop.order("next", lane="k", effect="undefined")
        shop.advance(0.1)
        for _ in range(CRASH_LOOP_TERMS):
            shop.replace_leader()
        shop.until(lambda: shop.leader().machine.commands["bad"].state in AT_REST, within_s=3 * STALL_S)
        ended_ns = shop.now_ns
        if first_is == "archived":
            shop.order(*map(str, range(20)))
            shop.until(lambda: "bad" not in shop.leader().machine.by_id)
        elif first_is == "redriven":
            shop.reply(shop.leader(), "command.redrive", id="bad")
        shop.replace_leader(snapshot=True)
        shop.advance(STALL_S - 1 - (shop.now_ns - ended_ns) / S)
        assert shop.stalled() == []
        shop.advance(2)
        assert shop.stalled() == ["next"]


def test_note_on_a_dead_letter_does_not_end_the_stall_behind_it():
    with Shop(Retryable("503"), attempts=1, on_dead=OnDead.BLOCK) as shop:
        leader = shop.active_leader()
        behind(shop)
        shop.advance(STALL_S + 1)
        dead = leader.machine.commands["bad"]
        propose(leader.loop, Uncertain("ledger", leader.effects.acting.token, [dead.index], False))
        shop.advance(0.5)
        assert (dead.maybe_applied, shop.stalled()) == (True, ["next"])


@pytest.mark.parametrize("halts", [False, True])
def test_stall_of_a_source_is_not_blamed_on_a_lock_during_a_halt(halts):
    disagreement = ("source", "shop", "an older copy", "put it back", halts)
    sources = {"shop": SourceFacts(waiting_since_ns=0)}
    facts = Facts(now_ns=2 * S, stall_after_ns=S, sources=sources, disagreements=[disagreement])
    remedies = {each.cause: each.remedy for each in findings.assess(facts)}
    assert ("locks" in remedies["stalled"]) is not halts


def test_retry_that_waits_for_its_turn_behind_a_backlog_raises_no_alarm():
    with Shop(Retryable("503"), interval_ns=S) as shop:
        leader = shop.active_leader()
        shop.order("bad", *map(str, range(2 * STALL_S)))
        shop.advance(2)
        shop.failure = None
        shop.settle(within_s=30)
        assert (leader.record("bad").attempt, shop.alarms()) == (2, [])


def test_wait_behind_a_backlog_does_not_count_against_the_third_attempt():
    with Shop(Retryable("503"), interval_ns=S) as shop:
        leader = shop.active_leader()
        shop.order("bad", *map(str, range(2 * STALL_S)))
        shop.until(lambda: leader.record("bad").failures == 2, within_s=30)
        leader.resource.hold_after = True
        shop.advance(STALL_S - 2)
        assert (leader.record("bad").attempt, shop.alarms()) == (3, [])
        shop.advance(3)
        assert shop.stalled() == ["bad"]


def test_command_that_fails_more_often_than_its_history_holds_stays_stalled_while_others_end():
    with Shop(Retryable("503"), backoff_ns=S // 10) as shop:
        leader = shop.active_leader()
        shop.order("bad")
        for second in range(STALL_S + 3):
            shop.schedule(f"good-{second}", 0.3)
            shop.advance(1)
        assert leader.record("bad").attempt > len(leader.record("bad").history)
        assert shop.stalled() == ["bad"]


@pytest.mark.parametrize("snapshot", [False, True])
def test_older_commands_that_keep_ending_do_not_excuse_one_that_has_filled_its_history(snapshot):
    class SlowLane(Shop):
        def _call(self, attempt):
            if attempt.operation_id.isdigit() and self.now_ns < began_ns + int(attempt.operation_id) * S:
                raise self.failure
            return super()._call(attempt)

    with SlowLane(Retryable("503"), backoff_ns=S // 10) as shop:
        shop.active_leader()
        began_ns = shop.now_ns
        shop.order(*map(str, range(1, 4 * STALL_S)), lane="k")
        shop.order("bad")
        shop.advance(STALL_S + 2)
        assert shop.leader().record("bad").attempt > len(shop.leader().record("bad").history)
        if snapshot:
            shop.replace_leader(snapshot=True)
            shop.advance(2)
        assert shop.stalled() == ["bad"]


@pytest.mark.parametrize("scheduled", [False, True])
def test_wait_behind_a_backlog_is_still_excused_once_the_history_has_lost_the_first_attempts(scheduled):
    with Shop(Retryable("503"), backoff_ns=S // 50, interval_ns=S // 50) as shop:
        leader = shop.active_leader()
        if scheduled:
            shop.schedule("bad", 1)
            shop.advance(0.5)
        shop.order(*map(str, range(50 * STALL_S)), *([] if scheduled else ["bad"]))
        shop.until(lambda: leader.record("bad").attempt > len(leader.record("bad").history), within_s=60)
        shop.advance(1)
        assert shop.stalled() == []
        shop.advance(STALL_S)
        assert shop.stalled() == ["bad"]


def test_rate_that_is_slower_than_the_limit_raises_no_alarm():
    with Shop(interval_ns=(STALL_S + 3) * S) as shop:
        shop.active_leader()
        shop.order("a", "b")
        shop.advance(1)
        shop.settle(within_s=30)
        assert shop.alarms() == []


def test_schedule_excuses_its_command_and_the_rest_of_its_lane():
    with Shop(interval_ns=2 * S) as shop:
        shop.active_leader()
        shop.schedule("later", STALL_S + 4, lane="k")
        shop.order("a", "b", lane="k")
        shop.advance(1)
        shop.settle(within_s=30)
        assert shop.alarms() == []


@REPLACEMENTS
def test_time_counts_from_the_end_of_a_pause(voters, snapshot):
    with Shop(voters=voters) as shop:
        shop.reply(shop.active_leader(), "resource.pause", name="ledger")
        shop.order("bad", effect="refund")
        shop.advance(STALL_S + 2)
        shop.reply(shop.leader(), "resource.resume", name="ledger")
        shop.replace_leader(snapshot=snapshot)
        shop.advance(STALL_S - 3)
        assert shop.alarms() == []
        shop.advance(4)
        assert shop.stalled() == ["bad"]


def test_time_counts_from_a_redrive():
    with Shop(Retryable("503"), attempts=3) as shop:
        leader = shop.active_leader()
        shop.order("bad")
        shop.advance(STALL_S + 2)
        leader.resource.hold_after, shop.failure = True, None
        shop.reply(leader, "command.redrive", id="bad")
        shop.advance(STALL_S - 1)
        assert shop.alarms() == []
        shop.advance(2)
        assert shop.stalled() == ["bad"]


def test_doubt_that_holds_up_nothing_is_no_stall():
    with Shop(OSError("reset"), guarantee=Guarantee.NAKED) as shop:
        leader = shop.active_leader()
        shop.order("bad", lane="k")
        shop.advance(STALL_S + 2)
        assert [each["cause"] for each in shop.reply(leader, "status")["findings"]] == ["in-doubt"]


@REPLACEMENTS
def test_a_new_leader_that_starts_the_rate_limit_again_raises_no_alarm(voters, snapshot):
    with Shop(voters=voters, interval_ns=3 * STALL_S * S) as shop:
        shop.active_leader()
        shop.order("a")
        for _ in range(RATE_RESTARTS):
            shop.advance(2.5 * STALL_S)
            shop.replace_leader(snapshot=snapshot)
        shop.settle(within_s=4 * STALL_S)
        assert shop.alarms() == []


def test_restarts_that_keep_the_rate_limit_from_ever_letting_a_command_start_are_a_stall():
    with Shop(interval_ns=STALL_S * S) as shop:
        shop.active_leader()
        shop.order("a")
        for _ in range(2 * (RATE_RESTARTS + 2) + 1):
            shop.advance(STALL_S / 2)
            shop.replace_leader()
        assert shop.stalled() == ["a"]


@REPLACEMENTS
@pytest.mark.parametrize("redriven", [False, True], ids=["after a backlog", "after a redrive"])
def test_a_new_leader_knows_when_the_attempts_of_a_trimmed_history_began(redriven, voters, snapshot):
    with Shop(Retryable("503"), voters=voters, backoff_ns=S // 100, interval_ns=S // 50) as shop:
        leader = shop.active_leader()
        if redriven:
            failure, shop.failure = shop.failure, Permanent("400")
            shop.order("bad")
            shop.advance(STALL_S + 1)
            shop.failure = failure
            shop.reply(leader, "command.redrive", id="bad")
        else:
            shop.order(*map(str, range(50 * STALL_S)), "bad")
        shop.until(lambda: leader.record("bad").attempt, within_s=20)
        began_ns = shop.now_ns
        while leader.record("bad").attempt < 70:
            shop.order(f"good-{shop.now_ns}")  # These keep the breaker closed.
            shop.advance(0.06)
        shop.replace_leader(snapshot=snapshot)
        assert shop.now_ns < began_ns + (STALL_S - 1) * S
        assert (shop.stalled(), shop.alarms()) == ([], [])
        shop.advance((began_ns - shop.now_ns) / S + STALL_S + 1)
        assert shop.stalled() == ["bad"]


def test_a_snapshot_keeps_the_end_of_a_pause_for_a_command_that_keeps_failing():
    with Shop(Retryable("503"), backoff_ns=S // 10) as shop:
        leader = shop.active_leader()
        shop.order("bad")
        shop.until(lambda: leader.record("bad").attempt > 3)
        shop.reply(leader, "resource.pause", name="ledger")
        shop.advance(STALL_S + 2)
        shop.reply(leader, "resource.resume", name="ledger")
        shop.replace_leader(snapshot=True)
        shop.advance(STALL_S - 3)
        assert shop.alarms() == []
        shop.advance(4)
        assert shop.stalled() == ["bad"]
