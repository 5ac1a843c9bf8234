"""``--replace`` and ``--dry-run`` for one command."""

import pytest

from .bulk_helpers import PAYOUTS
from .nodes import Cluster
from .running import error_of, run, run_json


@pytest.fixture(scope="module")
def bank(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("bank"), definitions=PAYOUTS) as cluster:
        yield cluster


def pay(bank, name, cents, *options):
    payload = f'{{"payee": "mill", "cents": {cents}}}'
    return run_json("submit", "ledger", "credit", payload, "--id", name, *options, "--endpoints", bank.endpoints)


def test_a_failed_command_is_replaced_once(bank):
    assert (pay(bank, "a", -5)[0], pay(bank, "a", 5)[0]) == (8, 6)
    code, body = pay(bank, "a", 5, "--replace", "failed", "--dry-run")
    assert (code, body["id"], body["state"], body["replaces"], bank.ids(prefix="a")) == (0, "a~r1", "valid", "a", ["a"])
    for replayed in (False, True):
        code, body = pay(bank, "a", 5, "--replace", "failed")
        assert (code, body["id"], body["state"], body["replayed"]) == (0, "a~r1", "succeeded", replayed)
    assert (pay(bank, "a", 6, "--replace", "failed")[0], bank.ids(prefix="a")) == (6, ["a", "a~r1"])


def test_a_cancelled_command_needs_its_own_word_and_the_replacement_has_its_own_time(bank):
    pay(bank, "b", 5, "--not-before", "+1h")
    bank.call("command.cancel", id="b")
    assert pay(bank, "b", 6, "--replace", "failed")[0] == 6
    code, body = pay(bank, "b", 6, "--replace", "cancelled", "--not-before", "+2h")
    assert (code, body["id"], bank.get("b~r1")["not_before_ns"]) == (0, "b~r1", body["not_before_ns"])


def test_a_dry_run_says_what_the_real_one_would_do(bank):
    code, body = pay(bank, "c", 5, "--dry-run")
    assert (code, body["state"], body["replayed"], bank.ids(prefix="c")) == (0, "valid", False, [])
    pay(bank, "c", 5)
    code, body = pay(bank, "c", 5, "--dry-run")
    assert (code, body["state"], body["replayed"]) == (0, "succeeded", True)
    assert pay(bank, "c", 6, "--dry-run")[0] == 6
    result = run(
        "submit", "ledger", "credit", '{"payee": "mill"}', "--dry-run", "--endpoints", bank.endpoints, "-o", "json"
    )
    assert (result.exit_code, "the effect needs 'cents'" in error_of(result)["message"]) == (2, True)


def test_replace_needs_an_id():
    result = run("submit", "ledger", "credit", "{}", "--replace", "failed")
    assert (result.exit_code, "needs the --id" in result.stderr) == (2, True)
