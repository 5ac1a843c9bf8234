"""``submit --bulk --replace``, and what the dry run learns from the leader."""

import sqlite3
from contextlib import closing
from dataclasses import replace

import pytest

from fencepost import Client, Command, Wait
from fencepost.base.errors import OperationIdReused
from fencepost.base.values import rounded
from fencepost.cli.replays import Replacement, Sender
from fencepost.outbox.state.codec import decode
from fencepost.outbox.state.replacement import REPLACEMENTS_MAX
from fencepost.server.drill import watching

from .bulk_helpers import PAYOUTS, bulk, counts, write
from .nodes import Cluster
from .running import run, run_json

pytestmark = pytest.mark.slow

REPLACE = ("--replace", "failed")


@pytest.fixture(autouse=True)
def short_watch(monkeypatch):
    """No other cluster uses these databases, so a release need not watch them."""
    monkeypatch.setattr(watching, "WATCH_S", 0)


@pytest.fixture
def payouts(tmp_path):
    with Cluster(tmp_path, definitions=PAYOUTS) as cluster:
        yield cluster


def file_of(cluster, *rows):
    return write(cluster.folder / "in.csv", ["id,payee,cents", *rows])


def paid(cluster):
    with closing(sqlite3.connect(cluster.folder / "ledger.db")) as database:
        return database.execute("SELECT operation, cents FROM payouts ORDER BY rowid").fetchall()


def dry(cluster, source, *more, target=("ledger", "credit")):
    return run_json("submit", *target, "--bulk", source, "--endpoints", cluster.endpoints, "--dry-run", *more)


def restore(cluster):
    cluster.stop("n1")
    (cluster.folder / "n1").rename(cluster.folder / "lost")
    restored = run("snapshot", "restore", str(cluster.folder / "backup"), str(cluster.folder / "n1"))
    assert (restored.exit_code, "a row that was replaced since" in restored.stderr) == (0, True)
    cluster.start("n1")
    cluster._elect(cluster.nodes["n1"])
    cluster.client.release_cluster()
    cluster.until(lambda: cluster.nodes["n1"].effects.status()["ledger"].activation == "active", "the claim")


def picked(body, *keys):
    return tuple(body[key] for key in keys)


@pytest.mark.parametrize("resumes", [False, True])
def test_a_corrected_row_is_paid_once_however_often_either_file_is_run(payouts, resumes):
    options = (
        *REPLACE,
        "--lane-field",
        "payee",
        *(("--resume-file", str(payouts.folder / "resume")) if resumes else ()),
    )
    wrong, right = ("a,x,1", "b,x,-2", "c,x,-3"), ("a,x,1", "b,x,2", "c,x,3")
    assert bulk(payouts, file_of(payouts, *wrong), *options)[0] == 8
    end = payouts.settle()
    code, body = dry(payouts, file_of(payouts, *right), *options)
    assert (code, *picked(body, "valid", "new", "replayed", "replaced", "unchecked")) == (0, 3, 2, 1, 2, [])
    assert payouts.settle() == end
    outcomes = [bulk(payouts, file_of(payouts, *rows), *options) for rows in (right, right, wrong, right)]
    assert [(code, *picked(body, "replaced", "failed_earlier")) for code, body in outcomes] == [
        *((0, 2, 0), (0, 0, 0), (8, 0, 2), (0, 0, 0)),
    ]
    assert paid(payouts) == [("a", 1), ("b~r1", 2), ("c~r1", 3)]
    assert picked(payouts.get("b"), "state", "replaced_by", "redrivable") == ("failed", "b~r1", False)
    result = run("command", "redrive", "b", "--endpoints", payouts.endpoints)
    assert (result.exit_code, "it was replaced by 'b~r1'" in result.stderr) == (6, True)
    _, body = bulk(payouts, file_of(payouts, "b,x,2"), "--lane-field", "payee")
    assert body["problems"][0]["message"].endswith("which was replaced by 'b~r1'")
    code, body = bulk(payouts, file_of(payouts, "b,x,22"), *options)
    assert (code, "it has succeeded" in body["problems"][0]["message"]) == (6, True)


def test_a_row_that_keeps_failing_uses_up_an_id_only_when_it_changes(payouts):
    for rows in (["a,x,-1"], ["a,x,-1"], ["a,x,-1"], ["a,x,-2"], ["a,x,-2"], ["a,x,-1"], ["a,x,3", "a,x,3", "a,x,4"]):
        _, body = bulk(payouts, file_of(payouts, *rows), *REPLACE)
    assert counts(body) == {"done": 1, "replayed": 1, "refused": 1}
    assert (payouts.ids(), paid(payouts)) == (["a", "a~r1", "a~r2", "a~r3"], [("a~r3", 3)])


def test_a_resume_file_does_not_report_a_failure_that_another_run_has_replaced(payouts):
    source, resume = file_of(payouts, "a,x,-1"), ("--resume-file", str(payouts.folder / "resume"))
    bulk(payouts, source, *resume)
    bulk(payouts, source, *REPLACE)
    assert [each["id"] for each in bulk(payouts, source, *REPLACE, *resume)[1]["problems"]] == ["a~r1"]


def test_an_outdated_file_does_not_undo_a_correction_that_has_failed(payouts):
    for row in ("a,x,-1", "a,x,-2", "a,x,-1"):
        bulk(payouts, file_of(payouts, row), *REPLACE)
    assert payouts.ids() == ["a", "a~r1"]
    # The rule needs the incarnation to notice a restore, and no client can be trusted with it.
    entry = payouts.nodes["n1"].loop.raft.log.slice(index := payouts.get("a~r1")["index"], index)[0]
    assert decode(entry.data).incarnation == 1


@pytest.mark.parametrize("corrections", [["a,x,1"], ["a,x,-2", "a,x,2"], ["a,x,-2"], ["a,x,-1"]])
def test_an_original_is_not_redriven_if_a_restore_has_lost_its_executed_replacement(tmp_path, corrections):
    with Cluster(tmp_path, definitions=PAYOUTS) as cluster:
        bulk(cluster, file_of(cluster, "a,x,-1"))
        cluster.client.backup(tmp_path / "backup")
        if corrections == ["a,x,-1"]:  # The row is unchanged, and the cause of its failure has gone.
            with closing(sqlite3.connect(tmp_path / "ledger.db")) as database:
                database.executescript("DROP TABLE payouts; CREATE TABLE payouts(operation, payee, cents)")
        is_paid = [bulk(cluster, file_of(cluster, row), *REPLACE)[0] for row in corrections][-1] == 0
        assert is_paid == (corrections != ["a,x,-2"])
        restore(cluster)
        options = ("--endpoints", cluster.endpoints)
        result = run("submit", "ledger", "credit", "--bulk", file_of(cluster, "a,x,-1"), *REPLACE, *options)
        assert "it cannot be replaced, because it may have been redriven before a restore" in result.stderr
        result = run("command", "redrive", "a", *options)
        assert result.exit_code == (6 if is_paid else 0)
        assert (f"has executed its replacement 'a~r{len(corrections)}'" in result.stderr) == is_paid


@pytest.mark.parametrize("name", ["b", "018f6a52-7f0c-7d0a-9c55-3f6f0c1d2e3f"])
@pytest.mark.parametrize("corrections", [[2], [-3, 2]])
@pytest.mark.parametrize("options", [(), REPLACE])
def test_a_backup_older_than_a_replaced_row_does_not_pay_it_again(payouts, name, corrections, options):
    payouts.client.backup(payouts.folder / "backup")
    for cents in (-2, *corrections):
        bulk(payouts, file_of(payouts, "a,x,1", f"{name},x,{cents}"), *REPLACE)
    before = paid(payouts)
    assert [cents for _, cents in before] == [1, 2]
    restore(payouts)
    results = payouts.folder / "results.csv"
    for _ in range(2):
        bulk(payouts, file_of(payouts, "a,x,1", f"{name},x,2", "c,x,3"), *options, "--results", str(results))
        assert paid(payouts) == [*before, ("c", 3)]
        rows = results.read_text().splitlines()[1:]
        assert [row.split(",")[4] for row in rows] == ["succeeded", "replaced", "succeeded"]
        assert f"its replacement {before[1][0]!r} took effect before the restore" in rows[1]
    assert run("command", "redrive", name, "--not-applied", "--endpoints", payouts.endpoints).exit_code == 6


def test_an_original_that_is_unfinished_in_the_backup_does_not_run_after_its_replacement(payouts):
    options = ("--endpoints", payouts.endpoints)
    assert run("resource", "pause", "ledger", *options).exit_code == 0
    bulk(payouts, file_of(payouts, "b,x,1"), "--wait", "committed")
    payouts.client.backup(payouts.folder / "backup")
    assert run("command", "cancel", "b", *options).exit_code == 0
    assert run("resource", "resume", "ledger", *options).exit_code == 0
    assert bulk(payouts, file_of(payouts, "b,x,2"), "--replace", "cancelled")[0] == 0
    restore(payouts)
    assert run("resource", "resume", "ledger", "--endpoints", payouts.endpoints).exit_code == 0
    payouts.wait_for("b", "failed")
    assert paid(payouts) == [("b~r1", 2)]


@pytest.mark.parametrize("wait", ["accepted", "committed", "done"])
def test_a_results_file_whose_ids_have_changed_pays_nothing_again(payouts, wait):
    results, edited = payouts.folder / "results.csv", payouts.folder / "edited.csv"
    bulk(payouts, file_of(payouts, "007,x,1", "008,x,-2"), "--results", str(results), "--wait", wait)
    payouts.wait_for("007", "succeeded")
    edited.write_text(results.read_text().replace("00", "").replace("-2", "2"))
    for code, body in (dry(payouts, f"@{edited}"), bulk(payouts, f"@{edited}"), bulk(payouts, f"@{edited}", *REPLACE)):
        assert (code, body["stopped"]) == (2, "at line 2: COMMAND_INVALID")
    assert paid(payouts) == [("007", 1)]


def test_a_failed_row_whose_id_has_changed_runs_only_once_its_state_is_emptied(payouts):
    results = payouts.folder / "results.csv"
    bulk(payouts, file_of(payouts, "a,x,-2"), "--results", str(results), "--id-prefix", "jan-")
    results.write_text(results.read_text().replace("-2", "2"))
    code, body = bulk(payouts, f"@{results}", *REPLACE)
    assert (code, body["stopped"], paid(payouts)) == (2, "at line 2: COMMAND_INVALID", [])
    results.write_text(results.read_text().replace(",failed,", ",,"))
    assert (bulk(payouts, f"@{results}")[0], paid(payouts)) == (0, [("a", 2)])


@pytest.mark.parametrize("slip", ["prefix", "zeros"])
def test_a_row_with_an_unknown_outcome_is_not_paid_again_under_a_changed_id(payouts, slip):
    results, edited = payouts.folder / "results.csv", payouts.folder / "edited.csv"
    prefix, cluster = ("--id-prefix", "jan-") * (slip == "prefix"), ("--endpoints", payouts.endpoints)
    assert run("resource", "pause", "ledger", *cluster).exit_code == 0
    bulk(payouts, file_of(payouts, "007,x,1"), "--results", str(results), "--timeout", "300ms", *prefix)
    assert run("resource", "resume", "ledger", *cluster).exit_code == 0
    header, row = results.read_text().splitlines()
    assert row.split(",")[4] == "unknown"
    as_saved = ["7" if slip == "zeros" else "007", *row.split(",")[1:]]
    write(edited, [header, ",".join(as_saved)])
    assert bulk(payouts, f"@{edited}")[1]["stopped"] == "at line 2: COMMAND_INVALID"
    assert (bulk(payouts, f"@{results}", *prefix)[0], len(paid(payouts))) == (0, 1)


def test_an_unsent_row_of_a_results_file_runs_under_its_own_id(payouts):
    header = "id,payee,cents,fencepost_id,fencepost_state,fencepost_result,fencepost_error"
    source = write(payouts.folder / "in.csv", [header, "007,x,1,'007,unknown,,", "8,x,2,,not submitted,,"])
    assert (bulk(payouts, source)[0], sorted(paid(payouts))) == (0, [("007", 1), ("8", 2)])


def test_the_first_file_shows_which_of_its_rows_were_replaced(payouts):
    for row in ("a,x,-1", "a,x,1"):
        bulk(payouts, file_of(payouts, row), *REPLACE)
    options = ("--endpoints", payouts.endpoints, "--results", str(results := payouts.folder / "results.csv"))
    result = run("submit", "ledger", "credit", "--bulk", file_of(payouts, "a,x,-1"), *options)
    assert ("--replace" in result.stdout, results.read_text().splitlines()[1].split(",")[4]) == (False, "replaced")


def test_the_number_of_replacements_is_limited(payouts):
    codes = [bulk(payouts, file_of(payouts, f"a,x,-{each + 1}"), *REPLACE)[0] for each in range(REPLACEMENTS_MAX + 2)]
    assert codes == [8] * (1 + REPLACEMENTS_MAX) + [6]


def test_a_resume_file_remembers_a_replacement_that_the_cluster_has_lost(payouts, tmp_path):
    resume = ("--resume-file", str(tmp_path / "resume"))
    for rows in ("a,x,-1", "a,x,1"):
        bulk(payouts, file_of(payouts, rows), *REPLACE, *resume)
    with Cluster(tmp_path / "founded again", definitions=PAYOUTS) as other:
        code, body = bulk(other, file_of(other, "a,x,1"), *REPLACE, *resume)
        assert (code, counts(body), paid(other)) == (5, {"unknown": 1}, [])


@pytest.mark.parametrize("state", ["succeeded", "committed", "dispatched", "retry-wait", "in-doubt"])
def test_a_command_that_may_take_effect_is_not_replaced(cluster, tmp_path, state):
    name = f"{state[:2].upper()}-{state}"
    cluster.add(state, name)
    target, source = picked(cluster.get(name), "resource", "effect"), write(tmp_path / "in", [{"id": name}])
    options = (
        "submit",
        *target,
        "--bulk",
        source,
        "--endpoints",
        cluster.endpoints,
        *REPLACE,
        "--replace",
        "cancelled",
    )
    for flags in (("--dry-run",), ()):
        code, body = run_json(*options, *flags)
        assert (code, body["conflicts"], "cannot be replaced, because" in body["problems"][0]["message"]) == (
            6,
            1,
            True,
        )
    assert cluster.ids() == [name]
    cluster.held.clear()


def test_a_cancelled_row_runs_only_if_that_is_asked_for(payouts):
    payouts.client.pause("ledger")
    source = file_of(payouts, "a,x,1")
    bulk(payouts, source, "--wait", "committed")
    payouts.client.cancel("a")
    payouts.client.resume("ledger")
    assert (bulk(payouts, source, *REPLACE)[0], paid(payouts)) == (8, [])
    assert [bulk(payouts, source, "--replace", "cancelled")[0] for _ in range(2)] == [0, 0]
    assert paid(payouts) == [("a~r1", 1)]


def at_bank(cluster, effect, row, *more):
    words = "--bulk", file_of(cluster, row), "--lane-field", "payee", "--endpoints", cluster.endpoints
    return run_json("submit", "bank", effect, *words, *more)


def test_replacing_a_dead_letter_frees_its_lane(tmp_path):
    with Cluster(tmp_path, handlers=True, on_dead="block") as cluster:
        assert cluster.client.submit(Command("a", "bank", "decline", "x")).state == "dead"
        cluster.client.submit(Command("b", "bank", "pay", "x"), wait=Wait.COMMITTED)
        assert cluster.get("b")["state"] == "committed"
        at_bank(cluster, "decline", "a,x,1", *REPLACE)
        assert [cluster.get(name)["state"] for name in ("a", "b", "a~r1")] == ["failed", "succeeded", "dead"]


def test_run_that_waits_behind_a_dead_letter_names_it(tmp_path):
    with Cluster(tmp_path, handlers=True, on_dead="block") as cluster:
        assert cluster.client.submit(Command("stuck", "bank", "decline", "x")).state == "dead"
        code, body = at_bank(cluster, "pay", "b,x,1", "--timeout", "2s")
        assert (code, "stuck" in body["problems"][0]["message"]) == (5, True)


async def send(cluster, original_id):
    command = Command(f"{original_id}~r1", "ledger", "credit", "", b'{"cents":1,"payee":"x"}')
    async with Client(cluster.endpoints.split(",")) as client:
        replacement = Replacement.of(command, original_id, also_if_stopped=False)
        return await Sender(client, print).submit(replacement, wait=Wait.DONE)


async def test_the_log_refuses_a_replacement_whose_forecast_is_out_of_date(payouts):
    async with Client(payouts.endpoints.split(",")) as client:
        await client.submit(Command("a", "ledger", "credit", "", {"payee": "x", "cents": 1}))
    with pytest.raises(OperationIdReused, match="it has succeeded"):
        await send(payouts, "a")
    assert paid(payouts) == [("a", 1)]


def test_a_dry_run_knows_the_ids_that_the_cluster_has(payouts):
    bulk(payouts, file_of(payouts, "a,x,1", "b,x,-2", "c,x,-3"))
    source = file_of(payouts, "a,x,1", "b,x,-2", "c,x,3", "d,x,4", "d,x,4", "d,x,5")
    code, body = dry(payouts, source)
    assert (code, [problem["line"] for problem in body["problems"]]) == (6, [4, 7])
    assert picked(body, "valid", "new", "replayed", "failed_earlier", "repeated", "conflicts") == (3, 1, 2, 1, 1, 2)
    result = run("submit", "ledger", "credit", "--bulk", source, "--endpoints", payouts.endpoints)
    assert "line 3 b: failed earlier: COMMAND_FAILED" in result.stderr
    assert "were only replayed, not executed again" in result.stdout


def test_both_runs_agree_on_a_payload_that_was_stored_rounded_and_on_one_that_is_too_large(tmp_path):
    with Cluster(tmp_path, definitions=PAYOUTS) as cluster:
        raft = cluster.nodes["n1"].loop.raft
        raft.options = replace(raft.options, entry_bytes_max=1 << 16)
        exact = '{"cents":1,"id":"a","payee":"x","rate":0.12345678901234567890123}'
        cluster.client.submit(Command("a", "ledger", "credit", "", rounded(exact.encode())))
        source = write(tmp_path / "in", [exact, {"id": "b", "payee": "x", "cents": 1, "scan": "x" * 70_000}])
        for code, body in (dry(cluster, source), bulk(cluster, source)):
            assert (code, body["replayed"], [each["code"] for each in body["problems"]]) == (2, 1, ["TOO_LARGE"])


def test_the_first_of_two_rows_with_one_id_wins_even_if_it_waits_for_its_lane(payouts):
    source = file_of(payouts, "a,x,1", "b,x,2", "c,x,3", "c,y,999")
    options = ("--lane-field", "payee", "--stop-on-error")  # Each row then waits for the commit of the previous one.
    for _, body in (dry(payouts, source, *options), bulk(payouts, source, *options)):
        assert [each["line"] for each in body["problems"]] == [5]
    assert paid(payouts) == [("a", 1), ("b", 2), ("c", 3)]


def test_a_dry_run_warns_of_a_command_in_doubt(cluster, tmp_path):
    cluster.add("in-doubt", "W1", payload={"id": "W1", "lane": "W"})
    source = write(tmp_path / "in", [{"id": "W1", "lane": "W"}])
    code, body = dry(cluster, source, "--lane-field", "lane", target=("bank", "crash"))
    assert (code, *picked(body, "replayed", "in_doubt", "failed_earlier")) == (0, 1, 1, 0)


def test_a_dry_run_takes_payloads_that_need_several_requests(payouts):
    rows = [{"id": f"big{number}", "payee": "x", "cents": 1, "scan": "x" * 900_000} for number in range(12)]
    source = write(payouts.folder / "in", rows)
    code, body = dry(payouts, source)
    assert (code, *picked(body, "new", "unchecked")) == (0, 12, [])
    assert max(len(each["candidates"]) for each in payouts.tap.sent("command.check", "resource.bind")) == 2


def test_a_dry_run_says_what_it_could_not_check(payouts):
    source = file_of(payouts, "a,x,1", "a,x,2")
    payouts.stop("n1")
    results = payouts.folder / "results"
    options = ("--endpoints", payouts.endpoints, "--dry-run", "-otsv", "--timeout", "200ms", "--results", str(results))
    assert "not checked: " in run("submit", "ledger", "credit", "--bulk", source, *options).stderr
    assert ",unchecked," in results.read_text()
    code, body = dry(payouts, source, "--timeout", "200ms")
    assert (code, *picked(body, "valid", "conflicts", "new", "replayed")) == (6, 1, 1, None, None)
    assert [each.partition(":")[0] for each in body["unchecked"]] == [
        *("whether the cluster has the ids already", "whether all values fit the effect"),
    ]
