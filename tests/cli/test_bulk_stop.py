"""A bulk run stops when someone cancels a selection of its rows."""

import json

import pytest

from fencepost.api.many import bounds_of
from fencepost.base.errors import NotFound
from fencepost.base.principal import PermissionDenied
from fencepost.cli.bulk.watch import SINGLES_MAX

from .bulk_helpers import bulk, counts, write
from .running import run, start

pytestmark = pytest.mark.slow
WINDOW = 8
NAMES = [f"feb-{number}" for number in range(40)]
ROWS = [{"id": name} for name in NAMES]


@pytest.fixture
def paused(fresh):
    fresh.call("resource.pause", name="ledger")
    return fresh


def begin(cluster, source, *options):
    words = ("submit", "ledger", "credit", "--bulk", source, "--window", str(WINDOW), "--endpoints", cluster.endpoints)
    return start(*words, *options)


def has_sent(cluster, name):
    """Wait until the run has sent this row, and has then asked for cancellations twice, and so had an answer."""
    cluster.until(lambda: name in cluster.nodes["n1"].machine.commands, f"{name} is committed")
    polls = len(cluster.tap.sent("command.cancellations"))
    cluster.until(lambda: len(cluster.tap.sent("command.cancellations")) > polls + 1, "the run has asked")


def feed(process, rows):
    process.stdin.write("".join(json.dumps(row) + "\n" for row in rows).encode())
    process.stdin.flush()


def ended(process):
    process.wait(timeout=60)
    return process.returncode, process.communicate()[0].decode()


def cancel(cluster, *selection):
    return run("command", "cancel", *selection, "--yes", "--endpoints", cluster.endpoints).exit_code


def begin_cancel(cluster, names):
    cluster.call("command.begin_cancel", incarnation=1, bounds=bounds_of(cluster.get(each)["index"] for each in names))


WAYS = {
    "prefix": lambda cluster, _: cancel(cluster, "--prefix", "feb-"),
    "part": lambda cluster, _: cancel(cluster, "--resource", "ledger", "--effect", "credit", "--limit", "2"),
    "file": lambda cluster, source: cancel(cluster, "--resource", "ledger", "--effect", "credit", "--bulk", source),
    "loop": lambda cluster, _: [cluster.client.cancel(name) for name in NAMES[: SINGLES_MAX + 1]],
    "begun": lambda cluster, _: begin_cancel(cluster, NAMES[:2]),
}


@pytest.mark.parametrize("way", WAYS)
def test_the_run_stops_leaves_nothing_to_be_paid_and_can_go_on_as_it_says(paused, tmp_path, way):
    process = begin(paused, source := write(tmp_path / "rows", ROWS))
    has_sent(paused, NAMES[WINDOW - 1])
    WAYS[way](paused, source)
    code, said = ended(process)
    assert (code, "stopped because someone has cancelled a selection of its rows" in said) == (8, True)
    assert ("--replace cancelled" in said, "run the same command again" in said) == (True, False)
    assert paused.ids(state="cancelled") == paused.ids()
    assert len(paused.ids()) <= WINDOW + SINGLES_MAX
    paused.call("resource.resume", name="ledger")
    code, body = bulk(paused, source, "--replace", "cancelled")
    assert (code, counts(body), len(paused.ids(state="succeeded"))) == (0, {"done": 40}, 40)


@pytest.mark.parametrize("wait", ["committed", "accepted"])
def test_a_run_that_does_not_wait_cancels_its_later_rows_and_no_others(paused, wait):
    run("submit", "ledger", "credit", "{}", "--id", NAMES[9], "--wait", "committed", "--endpoints", paused.endpoints)
    process = begin(paused, "-", "--wait", wait, "-o", "json")
    feed(process, ROWS[:20])
    has_sent(paused, NAMES[19])
    paused.call("command.cancel_many", ids=NAMES[:2])
    code, said = ended(process)  # Its pipe is still open.
    assert (code, json.loads(said)["cancelled"], json.loads(said)["withdrawn"]) == (8, True, 17)
    assert paused.ids(state="committed") == [NAMES[9]]


def test_a_selection_whose_rows_were_all_paid_before_it_was_confirmed_stops_the_run(fresh):
    process = begin(fresh, "-")
    feed(process, ROWS[:2])
    fresh.wait_for(NAMES[1], "succeeded")
    has_sent(fresh, NAMES[1])
    assert len(fresh.call("command.cancel_many", ids=NAMES[:2])["errors"]) == 2
    assert ended(process)[0] == 8


def test_single_rows_and_the_selections_of_others_do_not_stop_the_run(paused, tmp_path):
    bulk(paused, write(tmp_path / "other", [{"id": "jan-1"}, {"id": "jan-2"}]), "--wait", "committed")
    process = begin(paused, write(tmp_path / "rows", ROWS), "-o", "json")
    has_sent(paused, NAMES[WINDOW - 1])
    assert (cancel(paused, "--prefix", "feb-0"), cancel(paused, "--prefix", "jan-")) == (0, 0)
    for name in NAMES[1:SINGLES_MAX]:
        paused.client.cancel(name)
    has_sent(paused, NAMES[WINDOW + SINGLES_MAX - 1])
    paused.call("resource.resume", name="ledger")
    body = json.loads(ended(process)[1])
    assert (counts(body), body["cancelled"]) == ({"done": 40 - SINGLES_MAX, "failed": SINGLES_MAX}, False)


def test_a_selection_of_the_only_row_in_flight_stops_the_run(paused, tmp_path):
    process = begin(paused, write(tmp_path / "rows", ROWS), "--window", "1")
    has_sent(paused, NAMES[0])
    cancel(paused, "--prefix", "feb-")
    assert (ended(process)[0], paused.ids(state="committed")) == (8, [])


def test_the_answers_stop_the_run_if_the_leader_does_not_know_of_the_selection(paused, tmp_path):
    paused.tap.refused["command.cancellations"] = NotFound("no method in this version")
    process = begin(paused, write(tmp_path / "rows", ROWS))
    has_sent(paused, NAMES[WINDOW - 1])
    cancel(paused, "--prefix", "feb-")
    assert (ended(process)[0], paused.ids(state="committed")) == (8, [])


def test_a_run_that_may_not_cancel_says_what_still_runs(paused):
    process = begin(paused, "-", "--wait", "committed")
    feed(process, ROWS[:4])
    has_sent(paused, NAMES[3])
    paused.tap.refused["command.begin_cancel"] = PermissionDenied("it needs the right operate")
    paused.call("command.cancel_many", ids=NAMES[:2])
    code, said = ended(process)
    assert (code, "commands that were committed still run" in said, "has cancelled the" in said) == (8, True, False)
