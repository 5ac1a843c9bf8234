"""The limits on unfinished commands, at their real sizes."""

import pytest

from fencepost.base.units import SECOND
from fencepost.outbox.service.admission import Admission
from fencepost.outbox.state.backlog import COMMAND_BYTES
from fencepost.outbox.state.backlog_limits import Limits
from fencepost.outbox.state.codec import Command
from fencepost.outbox.state.on_end import OnEnd
from fencepost.outbox.state.record import CommandRecord
from fencepost.outbox.state.state import OutboxState
from fencepost.sources.table import Skipped
from fencepost.sources.window import LOOKAHEAD_NS, Admitted, Window

pytestmark = pytest.mark.slow

NOW = 10**18
NEXT_WEEK = NOW + 7 * 86_400 * SECOND


class Cluster:
    """Commands never finish if their lane starts with "stuck" or if they are scheduled. All others finish at once."""

    def __init__(self):
        self.state, self.index, self.limits = OutboxState(), 0, Limits(commands=50_000)
        self.elect()

    def elect(self):
        self.window = Window(Admission(self.state, lambda name: self.limits, lambda effect: {}))

    def commit(self, command):
        if command.lane.startswith("stuck") or command.not_before_ns:
            self.index += 1
            times = {"not_before_ns": command.not_before_ns, "deadline_ns": command.deadline_ns}
            times["lane_position"] = self.index
            self.state.place_record(CommandRecord(str(self.index), *command[1:5], b"", self.index, 1, NOW, **times))

    def relay(self, lanes, payload=b"{}", more=False, **times):
        batch, rows = Admitted(), [Command("", "cards", "charge", lane, payload, **times) for lane in lanes]
        admitted = [each for each in rows if self.window.admits(each, batch, NOW, more=more)]
        for command in admitted:
            self.commit(command)
        return len(admitted)

    def resume(self, now_ns=NOW):
        return self.window.resume(now_ns, anyway=False)


@pytest.fixture
def cluster():
    return Cluster()


@pytest.mark.parametrize("order", [list, sorted], ids=["interleaved", "one after another"])
def test_a_working_lane_may_use_its_whole_limit_of_unfinished_commands_although_others_are_stuck(cluster, order):
    cluster.relay(order(f"stuck {number % 15}" for number in range(22_000)))
    assert not cluster.resume()
    for expected in (8, 128, 2000, 2000):
        assert cluster.relay(["working"] * 2001) == expected
        assert cluster.resume()


def test_resource_resumes_although_most_of_its_unfinished_commands_are_stuck(cluster):
    weighs_100 = b" " * 99 * COMMAND_BYTES
    cluster.relay([f"stuck {number}" for number in range(150)], weighs_100)
    assert cluster.relay([""] * 60, weighs_100) == 50
    assert cluster.window.skipped == Skipped(["cards"], [])
    assert cluster.resume()


@pytest.mark.parametrize(
    "times", [{}, {"deadline_ns": NEXT_WEEK}, {"not_before_ns": NOW}], ids=["untimed", "deadline", "due"]
)
@pytest.mark.parametrize(("lanes", "limit"), [(1, 2000), (21_000, 20_000)])
def test_new_leader_relays_nothing_while_unfinished_commands_are_at_the_limit(cluster, lanes, limit, times):
    rows = [f"stuck {number % lanes}" for number in range(limit + 100)]
    assert cluster.relay(rows, **times) == limit
    cluster.elect()
    assert cluster.relay(rows[-100:], **times) == 0


@pytest.mark.parametrize(
    ("cards_ended", "mails_ended", "ends"), [(0, 2, True), (2, 1, True), (1, 1, False), (3, 0, False)]
)
def test_pause_for_the_room_of_follow_ups_ends_when_there_is_room_and_either_load_has_halved(
    cluster, cards_ended, mails_ended, ends
):
    cluster.limits = Limits(commands=4)
    cluster.state.on_end["cards", "charge"] = OnEnd("mail", "send")
    assert not cluster.resume()
    cluster.relay(["stuck"] * 3)
    mails = [CommandRecord(str(at), "mail", "send", "", b"{}", b"", at, 1, NOW) for at in range(10, 14)]
    for each in mails:
        cluster.state.place_record(each)
    cluster.window.hold(Command("", "cards", "charge", "", b"{}"), NOW, "its follow-up has no room")
    assert not cluster.resume()
    cluster.state.backlogs["mail"].count_unscheduled(mails[:mails_ended], -1)
    cluster.state.backlogs["cards"].count_unscheduled([*cluster.state.pending["cards"].values()][:cards_ended], -1)
    assert (cluster.resume(), not cluster.window.paused) == (ends, ends)


@pytest.mark.parametrize(("left", "ends"), [(4, True), (5, False)])
def test_pause_ends_at_half_of_the_limit_although_commands_had_finished_before_it_began(cluster, left, ends):
    """The relay learns of a refusal only once the rest of its batch is committed."""
    cluster.limits = Limits(commands=8)
    assert not cluster.resume()
    cluster.relay(["stuck"] * left)
    cluster.window.hold(Command("", "cards", "charge", "", b"{}"), NOW, "the limit of 8 is reached")
    assert (cluster.resume(), not cluster.window.paused) == (ends, ends)


def test_pause_at_the_relays_own_limit_lasts_although_the_resource_has_room(cluster):
    weighs_100 = b" " * 99 * COMMAND_BYTES
    cluster.limits = Limits(commands=50_000, payload_bytes=1 << 40)
    assert not cluster.resume()
    assert cluster.relay([f"stuck {number}" for number in range(201)], weighs_100) == 200
    assert not cluster.resume()


def test_counting_the_rows_that_do_not_fit_pauses_nothing(cluster):
    cluster.relay(["stuck"] * 1995)
    rows = [Command("", "cards", "charge", "stuck", b"{}", time) for time in [0] * 8 + [NEXT_WEEK]]
    assert (cluster.window.excess(rows, NOW), cluster.window.skipped) == (3, Skipped([], []))


def test_a_long_lane_that_was_submitted_directly_leaves_room_for_other_lanes(cluster):
    for _ in range(30_000):
        cluster.commit(Command("", "cards", "charge", "stuck", b"{}"))
    assert cluster.relay(["working"] * 100) == 100


def test_scheduled_commands_at_their_limit_keep_out_only_distant_rows(cluster):
    assert cluster.relay([""] * 25_000, not_before_ns=NEXT_WEEK) == 25_000
    assert cluster.relay([""], not_before_ns=NOW + LOOKAHEAD_NS + 1) == 0
    assert cluster.relay([""], not_before_ns=NOW + LOOKAHEAD_NS) == 1
    assert cluster.relay(["working"] * 2000) == 2000
    assert cluster.window.skipped == Skipped([], ["cards"], NOW + LOOKAHEAD_NS)
    assert not cluster.resume()
    assert cluster.resume(NOW + LOOKAHEAD_NS // 2)
    assert cluster.window.skipped == Skipped([], [])


def test_a_pass_takes_one_batch_of_scheduled_rows_and_the_next_pass_follows_at_once(cluster):
    assert cluster.relay([""] * 1000, more=True, not_before_ns=NEXT_WEEK) == 1000
    assert cluster.window.skipped.deferred == ["cards"]
    assert cluster.resume()


def test_rows_behind_scheduled_commands_keep_out_no_due_ones_and_wait_beyond_their_own_share(cluster):
    lanes = [f"stuck {number}" for number in range(251)]
    assert cluster.relay(lanes, not_before_ns=NEXT_WEEK) == 251
    assert cluster.relay(lanes[:250] * 100 + lanes[-1:]) == 25_000
    assert cluster.relay(["working"] * 2000) == 2000
    assert (cluster.window.paused, cluster.window.skipped) == ({}, Skipped(["cards\nstuck 250"], []))
    assert not cluster.resume()
    cluster.state.backlogs["cards"].count(cluster.state.by_index[251], -1)
    assert (cluster.resume(), cluster.window.skipped) == (True, Skipped([], []))


def test_a_higher_limit_ends_the_wait_of_rows_behind_a_scheduled_command(cluster):
    cluster.limits = Limits(commands=8)
    cluster.relay(["stuck"], not_before_ns=NEXT_WEEK)
    assert (cluster.relay(["stuck"] * 10), cluster.resume()) == (4, False)
    cluster.limits = Limits(commands=16)
    assert (cluster.resume(), cluster.window.skipped) == (True, Skipped([], []))
    assert (cluster.relay(["stuck"] * 6), cluster.resume()) == (4, False)


def test_a_lane_behind_a_scheduled_row_of_the_same_batch_has_the_limit_of_a_lane(cluster):
    rows = [Command("", "cards", "charge", "k", b"{}", time) for time in [NEXT_WEEK] + [0] * 2001]
    batch = Admitted()
    assert cluster.window.excess(rows, NOW) == 0
    assert sum(cluster.window.admits(each, batch, NOW, more=False) for each in rows) == 2001
    assert (cluster.window.paused, list(cluster.window.waiting)) == ({}, ["cards\nk"])


def test_a_lane_ends_its_wait_although_others_keep_scheduling_commands_in_it(cluster):
    lanes = [f"stuck {number}" for number in range(26)]
    cluster.relay(lanes, not_before_ns=NEXT_WEEK)
    assert cluster.relay(lanes[:25] * 1000 + lanes[-1:]) == 25_000
    cluster.commit(Command("", "cards", "charge", lanes[-1], b"{}", NEXT_WEEK))
    assert not cluster.resume()
    cluster.state.backlogs["cards"].count(cluster.state.by_index[26], -1)
    assert cluster.resume()
    assert cluster.relay(lanes[-1:] * 3) == 3
