"""Leases and scopes, with the production node and holder code running on simulated time."""

import asyncio

import pytest

from fencepost import Busy, CommandInvalid, LeaseLost, NotLeader, ScopeHeld, TooLarge, WrongState
from fencepost.api.handlers import leases as holder_calls
from fencepost.base.units import MILLISECOND, SECOND
from fencepost.jepsen.proof.releasing import release
from fencepost.jepsen.sim.node import DATA_DIRECTORY
from fencepost.jepsen.sim.quiet import logging_to
from fencepost.jepsen.sim.settings import DiskSettings, NetworkSettings
from fencepost.jepsen.sim.users.holders import HolderProcess
from fencepost.jepsen.sim.world import World
from fencepost.leases.service import keeper, polls
from fencepost.outbox.status import Cause
from fencepost.raft.core.options import Options
from fencepost.storage.backup.forced_recovery import force_recovery, recovered_configuration

MOMENT = 100 * MILLISECOND


@pytest.fixture
def world():
    options = Options(heartbeat_interval=300 * MILLISECOND)
    with World(1, options=options, network=NetworkSettings(tail=0), disk=DiskSettings(tail=0)) as world:
        world.start_all()
        world.elect()
        yield world


@pytest.fixture
def warnings(world):
    events = []
    with logging_to(lambda _, fields: events.append(fields["event"])):
        yield events


class Worker:
    """Holds a scope until ``finish`` is set. If the worker is cancelled, its cleanup also waits for ``finish``."""

    def __init__(self, world, name="h", scope="s", *, process=None, settle=True, **options):
        self.process = process or HolderProcess(world, name)
        self.leader, self.cancelled, self.finish = None, False, asyncio.Event()
        self.task = self.process.spawn(self._run(scope, options))
        if settle:
            world.run_for(MOMENT)

    async def _run(self, scope, options):
        async with self.process.lead(scope, **options) as self.leader:
            try:
                await self.finish.wait()
            except asyncio.CancelledError:
                self.cancelled = True
                await self.finish.wait()
                raise


def result(world, task):
    world.run_until(task.done)
    return task.result()


def call(world, method, **parameters):
    operator = HolderProcess(world, "operator")
    return operator.spawn(operator.call(method, parameters))


def ask(world, method, **parameters):
    return result(world, call(world, method, **parameters))


def calls_of(process):
    methods = []
    process.on_reply.append(lambda exchange, _: methods.append(exchange.method))
    return methods


@pytest.mark.requirement(34, 82, 83)
def test_release_wakes_only_the_first_waiting_contender(world):
    first, *waiters = [Worker(world, f"h{number}", ttl_s=600) for number in range(4)]
    heard = [calls_of(waiter.process) for waiter in waiters]
    first.finish.set()
    world.run_for(MOMENT)
    assert waiters[0].leader.token > first.leader.token
    assert heard == [["lease.wait", "lease.keep_alive"], [], []]


@pytest.mark.requirement(6, 42, 46, 86, 87, 88, 96)
def test_keep_alives_are_merged_and_append_nothing_to_the_log(world):
    process = HolderProcess(world, "h")
    workers = [Worker(world, scope=f"s{number}", process=process, settle=False) for number in range(50)]
    world.run_for(MOMENT)
    heard, last = calls_of(process), world.leader().raft.log.last_index
    world.run_for(11 * SECOND)
    assert {worker.leader.state for worker in workers} == {"held"}
    assert (heard, world.leader().raft.log.last_index) == (["lease.keep_alive"] * 4, last)
    margins = world.leader().leases.margins
    assert (sum(margins.counts), margins.sum_s / 200) == (200, pytest.approx(7.5, abs=0.25))


@pytest.mark.requirement(43, 119)
def test_lost_renewal_replies_first_warn_the_holder_and_then_end_its_lease(world):
    worker = Worker(world)
    worker.process.reply_loss = 1
    for after_s, state in ((5.8, "held"), (0.2, "jeopardy"), (1.8, "jeopardy"), (0.2, "lost")):
        world.run_for(int(after_s * SECOND))
        assert (worker.leader.state, worker.cancelled) == (state, state == "lost")
    worker.process.heal()
    world.run_for(SECOND)
    assert worker.leader.state == "lost"
    worker.finish.set()
    with pytest.raises(LeaseLost, match="no renewal"):
        result(world, worker.task)
    assert worker.task.cancelling() == 0


@pytest.mark.requirement(43)
def test_holder_waiting_for_ready_resumes_once_its_overdue_lease_is_renewed(world):
    worker = Worker(world, ttl_s=30)
    worker.process.reply_loss = 1
    world.run_for(18 * SECOND)
    ready = worker.process.spawn(worker.leader.ready())
    world.run_for(MOMENT)
    assert not ready.done()
    worker.process.heal()
    result(world, ready)
    assert worker.leader.state == "held"


@pytest.mark.requirement(20, 41)
def test_lease_deadline_is_counted_from_before_the_request_was_sent(world):
    process = HolderProcess(world, "h")
    process.reply_delay_ns = 2 * SECOND
    worker = Worker(world, process=process)
    world.run_until(lambda: worker.leader)
    assert worker.leader.remaining_s == pytest.approx(6, abs=0.02)


@pytest.mark.requirement(38, 39, 40, 116)
def test_holder_notices_a_system_suspend_and_ignores_wall_clock_jumps(world):
    worker = Worker(world, ttl_s=600)
    for clock in (worker.process.clock, *world.hosts.values()):
        clock.jump(3600 * SECOND)
    world.run_for(SECOND)
    assert worker.leader.state == ask(world, "scope.get", scope="s")["state"] == "held"
    worker.process.clock._offset_ns += 600 * SECOND
    assert worker.leader.state == "lost"
    world.run_for(3 * MOMENT)
    assert worker.cancelled


@pytest.mark.requirement(115)
def test_paused_holder_is_replaced_and_cannot_save_a_checkpoint(world):
    old, new = Worker(world, "old"), Worker(world, "new")
    result(world, old.process.spawn(old.leader.save(b"kept")))
    old.process.process.pause()
    world.run_until(lambda: new.leader)
    old.process.heal()
    with pytest.raises(LeaseLost):
        result(world, old.process.spawn(old.leader.save(b"too late")))
    assert (new.leader.checkpoint, ask(world, "scope.get", scope="s")["checkpoint_bytes"]) == (b"kept", 4)


@pytest.mark.requirement(34)
def test_contender_whose_lease_expired_while_waiting_queues_again(world):
    holder, waiter = Worker(world, "holder"), Worker(world, "waiter", ttl_s=1)
    waiter.process.process.pause()
    world.run_for(2 * SECOND)
    assert ask(world, "scope.get", scope="s")["queue"] == []
    waiter.process.heal()
    holder.finish.set()
    world.run_until(lambda: waiter.leader)


def test_retried_request_gets_the_same_grant_with_a_full_ttl(world):
    process = HolderProcess(world, "h")
    process.reply_loss = 1
    worker = Worker(world, process=process)
    token = ask(world, "scope.get", scope="s")["token"]
    process.heal()
    world.run_until(lambda: worker.leader)
    scope = ask(world, "scope.get", scope="s")
    assert (str(worker.leader.token), scope["waiters"]) == (token, 0)
    assert scope["expires_in_s"] > worker.leader.expires_in_s > 9


@pytest.fixture
def slow_log():
    """A cluster that commits about ten entries a second, and refuses proposals while about 50 are uncommitted."""
    options = Options(
        heartbeat_interval=300 * MILLISECOND, append_bytes_max=1, in_flight_max=1, uncommitted_bytes_max=2000
    )
    with World(1, options=options, network=NetworkSettings(tail=0), disk=DiskSettings(tail=0)) as world:
        world.start_all()
        world.elect()
        for host in world.hosts.values():
            host.sync_extra_ns = MOMENT
        world.run_for(SECOND)
        yield world


def request_scopes(world, count, queue=True):
    rows = [(number, f"s{number}", 1000, "h", queue) for number in range(count)]
    return call(world, "lease.grant", session=bytes(16), leases=rows)


def test_leases_expire_only_after_their_request_is_answered(slow_log):
    began_ns = slow_log.now_ns
    reply = result(slow_log, request_scopes(slow_log, 30))
    assert slow_log.now_ns - began_ns > 2 * SECOND
    assert [status for _, status, *_ in reply["leases"]] == ["held"] * 30
    slow_log.run_for(6 * SECOND)
    assert slow_log.leader().leases.counts["expired"] == 30


def test_repeat_of_a_request_that_is_being_committed_appends_one_entry(slow_log):
    log, first = slow_log.leader().raft.log, request_scopes(slow_log, 30)
    slow_log.run_for(SECOND // 2)
    last = log.last_index
    assert result(slow_log, request_scopes(slow_log, 30)) == first.result()
    assert log.last_index == last + 1


def test_refused_repeat_does_not_let_the_leases_of_the_first_request_expire(slow_log):
    first = request_scopes(slow_log, 80)
    slow_log.run_for(SECOND // 2)
    with pytest.raises(Busy):
        result(slow_log, request_scopes(slow_log, 80))
    assert [status for _, status, *_ in result(slow_log, first)["leases"]] == ["held"] * 80


def test_repeat_of_a_request_that_does_not_queue_is_appended_whole(slow_log):
    log = slow_log.leader().raft.log
    last = log.last_index
    for _ in range(2):
        request_scopes(slow_log, 20, queue=False)
        slow_log.run_for(SECOND // 2)
    assert log.last_index == last + 40


def test_unanswered_request_does_not_extend_a_resigned_lease(slow_log):
    result(slow_log, request_scopes(slow_log, 1))
    ask(slow_log, "scope.resign", scope="s0")
    repeat, node = request_scopes(slow_log, 40), slow_log.leader()
    slow_log.run_for(2 * SECOND)
    assert (repeat.done(), node.leases.expires_in_s(node.lease_machine.state.holders["s0"])) == (False, 0)


def test_leader_that_steps_down_forgets_its_unanswered_requests(slow_log):
    request, node = request_scopes(slow_log, 30), slow_log.leader()
    slow_log.run_for(SECOND // 2)
    node.process.loop.call_soon(node.loop.step_down, "a test")
    slow_log.run_for(MOMENT)
    assert (request.done(), node.leases.requested) == (False, {})


def release_scopes(world, count):
    return call(world, "lease.revoke", session=bytes(16), leases=list(range(count)))


def test_release_removes_leases_whose_request_is_being_committed_and_its_repeat_appends_one_entry(slow_log):
    node = slow_log.leader()
    request_scopes(slow_log, 20)
    slow_log.run_for(SECOND // 2)
    result(slow_log, release_scopes(slow_log, 20))
    assert (node.lease_machine.state.leases, node.leases.counts["expired"]) == ({}, 0)
    slow_log.run_for(3 * SECOND)
    last = node.raft.log.last_index
    result(slow_log, release_scopes(slow_log, 20))
    assert node.raft.log.last_index == last + 1


def test_release_of_several_leases_removes_them_all(world):
    result(world, request_scopes(world, 3))
    result(world, release_scopes(world, 3))
    assert world.leader().lease_machine.state.leases == {}


def test_holder_acquires_saves_and_releases_although_each_answer_takes_longer_than_a_first_attempt(world):
    process = HolderProcess(world, "h")
    process.reply_delay_ns = 4 * SECOND
    calls = calls_of(process)
    worker = Worker(world, process=process, ttl_s=600)
    world.run_for(12 * SECOND)
    for saving in [process.spawn(worker.leader.save(b"kept")) for _ in range(5)]:
        result(world, saving)
    worker.finish.set()
    world.run_for(30 * SECOND)
    assert [calls.count(f"lease.{name}") for name in ("grant", "checkpoint", "revoke")] == [2, 10, 2]


def test_save_succeeds_although_it_takes_longer_than_a_lease_that_is_being_renewed(world):
    worker = Worker(world, ttl_s=5)

    def answer_saves_late(exchange, _):
        worker.process.reply_delay_ns = 7 * SECOND if exchange.method == "lease.checkpoint" else 0

    worker.process.on_reply.append(answer_saves_late)
    saving = worker.process.spawn(worker.leader.save(b"kept"))
    world.run_for(20 * SECOND)
    assert (saving.done(), worker.leader.checkpoint) == (True, b"kept")


def test_unanswered_save_ends_soon_after_the_lease_is_lost(world):
    worker = Worker(world, ttl_s=15)
    worker.process.reply_loss = 1
    saving = worker.process.spawn(worker.leader.save(b"unconfirmed"))
    world.run_for(15 * SECOND)
    assert isinstance(saving.exception(), LeaseLost)


def test_a_contender_that_gives_up_leaves_the_queue(world):
    Worker(world, "holder")
    impatient, cancelled = Worker(world, "a", timeout_s=1), Worker(world, "b", settle=False)
    world.run_for(MILLISECOND)
    cancelled.task.cancel()
    with pytest.raises(ScopeHeld):
        result(world, impatient.task)
    assert ask(world, "scope.get", scope="s")["queue"] == []


def test_acquire_request_that_arrives_after_its_withdrawal_leaves_no_lease(world):
    process = HolderProcess(world, "h")
    delays = iter([SECOND])
    process.latency_ns = lambda: next(delays, MILLISECOND)
    Worker(world, process=process, ttl_s=600).task.cancel()
    world.run_for(2 * SECOND)
    assert (world.leader().leases.counts["granted"], ask(world, "scope.get", scope="s")["state"]) == (1, "free")


def test_a_release_during_an_outage_is_delivered_afterwards_and_warns_once(world, warnings):
    worker = Worker(world, ttl_s=600)
    world.clients_cut.update(dict.fromkeys(world.names))
    worker.finish.set()
    result(world, worker.task)
    world.run_for(7 * SECOND)
    world.clients_cut.clear()
    world.run_for(4 * SECOND)
    assert ask(world, "scope.get", scope="s")["state"] == "free"
    assert warnings == ["lease_call_retrying"]


def test_warning_is_logged_only_if_a_task_waits_for_a_scope_that_it_already_holds(world, warnings):
    process = HolderProcess(world, "h")

    async def nested():
        async with process.lead("s"), process.lead("t"), process.lead("s"):
            pass

    first = Worker(world, process=process)
    task = process.spawn(nested())
    world.run_for(MOMENT)
    assert warnings == []
    first.finish.set()
    world.run_for(MOMENT)
    assert warnings == ["scope_already_held"]
    task.cancel()
    world.run_until(task.done)
    assert process.session._held == {}


def test_names_may_contain_unicode_spaces_and_joiners(world):
    for name in ("山田\u3000太郎", "پیش\u200cنویس", "n°\xa07", "\U0001fae9"):
        assert Worker(world, name, name).leader.scope == ask(world, "scope.get", scope=name)["holder"] == name


@pytest.mark.requirement(39, 132)
def test_new_leader_gives_every_lease_a_full_ttl(world):
    Worker(world).process.kill()
    world.run_for(8 * SECOND)
    world.kill(world.leader().name)
    world.elect()
    assert ask(world, "scope.get", scope="s")["expires_in_s"] > 9.5


@pytest.mark.requirement(38)
def test_a_leader_without_a_majority_confirms_no_renewal(world):
    ask(world, "lease.grant", session=bytes(16), leases=[(1, "s", 10_000, "h", True)])
    world.network.isolate(world.leader().name)
    with pytest.raises(NotLeader):
        ask(world, "lease.keep_alive", session=bytes(16), leases=[(1, "")])


def test_a_lease_whose_expiry_is_proposed_is_not_renewed(world):
    ask(world, "lease.grant", session=bytes(16), leases=[(1, "s", 1000, "h", True)])
    node = world.leader()
    last = node.raft.log.last_index
    world.run_until(lambda: node.raft.log.last_index > last)
    [key] = node.lease_machine.state.leases
    assert node.leases.renew(key, node.loop.now()) == ("gone", "")


@pytest.mark.requirement(104)
@pytest.mark.parametrize("cooperates", [True, False])
def test_successor_waits_until_a_resigned_holder_exits_or_its_lease_expires(world, cooperates):
    old, new = Worker(world, "old"), Worker(world, "new")
    token = str(old.leader.token)
    watch = call(world, "scope.watch", scope="s", token=token)
    ask(world, "scope.resign", scope="s", token=token)
    world.run_for(MOMENT)
    assert (old.cancelled, new.leader, watch.done(), world.leader().leases.watchers.count) == (True, None, False, 1)
    result(world, old.process.spawn(old.leader.save(b"last")))
    if cooperates:
        old.task.cancel()  # The caller's own cancellation must not become LeaseLost.
    world.run_until(lambda: new.leader)
    assert (old.leader.expires_in_s > 0, old.task.cancelled()) == (cooperates, cooperates)
    assert (result(world, watch)["holder"], new.leader.checkpoint) == ("new", b"last")
    with pytest.raises(WrongState):
        ask(world, "scope.resign", scope="s", token=token)


@pytest.mark.requirement(120, 133)
def test_restore_ends_held_leases_and_later_grants_have_higher_tokens(world):
    old, new = Worker(world, "old"), Worker(world, "new")
    for name in world.names:
        world.kill(name)
    force_recovery(DATA_DIRECTORY, lambda _: recovered_configuration("n1", {}, ()), disk=world.hosts["n1"].disk)
    world.start("n1")
    release(world)
    world.run_until(lambda: new.leader)
    assert (old.cancelled, old.leader.expires_in_s, new.leader.token.incarnation) == (True, 0, 2)


def test_holder_gives_up_at_once_if_the_recovered_cluster_does_not_know_its_lease(world):
    world.run_for(SECOND)
    world.kill("n1")
    old = Worker(world, "old", ttl_s=600)
    world.run_until(lambda: old.leader)
    world.kill("n2")
    world.kill("n3")
    force_recovery(DATA_DIRECTORY, lambda _: recovered_configuration("n1", {}, ()), disk=world.hosts["n1"].disk)
    world.start("n1")
    release(world)
    world.elect()
    world.run_for(SECOND)
    assert old.cancelled


def test_lease_key_from_the_log_is_useless_to_another_client(world):
    token = str(Worker(world).leader.token)
    [key] = world.leader().lease_machine.state.leases
    assert ask(world, "lease.keep_alive", session=key[:16], leases=[(1, token)])["leases"] == [[1, "gone", "", b""]]
    ask(world, "lease.revoke", session=key[:16], leases=[1])
    with pytest.raises(LeaseLost):
        ask(world, "lease.checkpoint", session=key[:16], lease=1, token=token, sequence=1, data=b"x")
    assert ask(world, "scope.get", scope="s")["token"] == token


@pytest.mark.requirement(83, 122)
@pytest.mark.parametrize(("limit", "value"), [("LEASES_MAX", 3), ("WAITERS_MAX", 2)])
def test_contenders_beyond_a_limit_are_refused_at_once_and_write_nothing(world, monkeypatch, limit, value):
    monkeypatch.setattr(holder_calls, limit, value)
    last = world.leader().raft.log.last_index
    workers = [Worker(world, f"h{number}", settle=False) for number in range(5)]
    world.run_for(MOMENT)
    assert [type(worker.task.exception()) for worker in workers if worker.task.done()] == [Busy, Busy]
    assert world.leader().raft.log.last_index == last + 3


@pytest.mark.requirement(82, 122, 132)
def test_renewals_have_priority_over_many_new_requests(world, monkeypatch):
    monkeypatch.setattr(holder_calls, "GRANTS_IN_FLIGHT_MAX", 1)
    holder = Worker(world, ttl_s=2)
    for host in world.hosts.values():
        host.sync_extra_ns = MOMENT
    for number in range(25):
        Worker(world, f"h{number}", ttl_s=600, settle=False)
    state = world.leader().lease_machine.state
    world.run_for(2 * SECOND)
    assert 0 < state.waiters < 25
    world.run_until(lambda: state.waiters == 25)
    assert holder.leader.state == "held"


@pytest.mark.requirement(122)
def test_expiry_of_many_leases_is_proposed_in_small_batches(world, monkeypatch):
    monkeypatch.setattr(keeper, "EXPIRING_MAX", 2)
    ask(world, "lease.grant", session=bytes(16), leases=[(number, "s", 1000, "h", True) for number in range(7)])
    node = world.leader()
    world.run_until(lambda: node.raft.log.last_index > node.raft.commit_index + 2 or node.leases.counts["expired"] == 7)
    assert (node.lease_machine.state.leases, node.leases.news) == ({}, {})


@pytest.mark.requirement(104)
def test_checkpoints_and_watches_are_limited(world, monkeypatch):
    monkeypatch.setattr(holder_calls, "CHECKPOINTS_BYTES_MAX", 5000)
    one, two = Worker(world, "a", "a"), Worker(world, "b", "b")

    def save(worker, size):
        result(world, worker.process.spawn(worker.leader.save(bytes(size))))

    save(one, 4096)
    save(one, 4096)
    for size, error in ((4097, CommandInvalid), (4096, TooLarge)):
        with pytest.raises(error):
            save(two, size)
    save(one, 0)
    save(two, 4096)
    monkeypatch.setattr(polls, "POLLS_MAX", 1)
    first = call(world, "scope.watch", scope="free", timeout_s=1)
    world.run_for(MOMENT)
    with pytest.raises(Busy):
        ask(world, "scope.watch", scope="free")
    assert result(world, first)["state"] == "free"


def test_scopes_are_listed_in_pages_and_invalid_calls_are_refused(world):
    for scope in ("t/3", "other", "t/1", "t/2"):
        Worker(world, scope, scope)
    first = ask(world, "scope.list", prefix="t/", limit=2)
    second = ask(world, "scope.list", prefix="t/", limit=2, after=first["next"])
    assert [row["scope"] for row in first["scopes"] + second["scopes"]] == ["t/1", "t/2", "t/3"]
    assert second["next"] is None
    for method, parameters in (
        ("scope.list", {"limit": 1001}),
        ("scope.list", {"after": [1]}),
        ("scope.get", {}),
        ("scope.watch", {"scope": "s", "timeout_s": "soon"}),
        ("lease.wait", {"session": b"short"}),
        ("lease.revoke", {"session": bytes(16), "leases": [1] * 1001}),
        ("lease.grant", {"session": bytes(16), "leases": [(1, "s", 999, "h", True)]}),
        ("lease.grant", {"session": bytes(16), "leases": [(1, "", 1000, "h", True)]}),
    ):
        with pytest.raises(CommandInvalid):
            ask(world, method, **parameters)


def test_halted_cluster_lets_nobody_hold_a_scope(world):
    holder, waiter = Worker(world, "holder"), Worker(world, "waiter")
    sources = world.leader().sources
    sources.halt = lambda: Cause("this log is an older copy", "")
    saving = holder.process.spawn(holder.leader.save(b"lost"))
    newcomer = Worker(world, "newcomer", "free")
    with pytest.raises(Busy, match="halted: this log is an older copy"):
        result(world, Worker(world, "impatient", "other", timeout_s=1).task)
    holder.finish.set()  # The release passes the scope to the waiter, which must not learn that.
    with pytest.raises(LeaseLost):
        result(world, saving)
    world.run_for(15 * SECOND)
    assert (waiter.leader, newcomer.leader) == (None, None)
    sources.halt = lambda: None
    world.run_until(lambda: waiter.leader and newcomer.leader)
    assert waiter.leader.checkpoint == b""
