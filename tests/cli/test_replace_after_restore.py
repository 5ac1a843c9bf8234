"""After a restore, ``submit --bulk --replace`` needs a ledger or an operator's word."""

import re
import shlex
import time
import uuid

import pytest

from fencepost import Guarantee, Permanent, PythonEffect, PythonResource
from fencepost.outbox.dispatch.definition import Definition
from fencepost.outbox.state.invariants import check
from fencepost.server.config.extensions import Extensions

from .bulk_helpers import PAYOUTS, write
from .nodes import Cluster
from .running import run, run_json

pytestmark = pytest.mark.slow

REPLACE = ("--replace", "failed", "--replace", "cancelled")


class Bank(Cluster):
    """Its resource ``api`` refuses a payout that it has already made, in the same words as a wrong one."""

    def __init__(self, folder):
        super().__init__(folder, definitions=PAYOUTS, handlers=True)
        self.paid = []

    def _parts(self):
        async def credit(context, row):
            if context.operation_id in self.paid or int(row["cents"]) < 0:
                raise Permanent("USER_BUSINESS_ERROR")
            self.paid.append(context.operation_id)

        api = PythonResource("api", {"credit": PythonEffect(credit)}, guarantee=Guarantee.KEYED)
        return Extensions(resources={"api": Definition(api)})

    def pay(self, rows, *options, resource="api"):
        lines = ["id,payee,cents", *(f"{name},x,{cents}" for name, cents in rows.items())]
        source = write(self.folder / "in.csv", lines)
        return run_json("submit", resource, "credit", "--bulk", source, "--endpoints", self.endpoints, *options)[1]

    def do_as_told(self, line, *more):
        words = shlex.split(line.replace("TEXT", "checked"))[1:]
        return run_json(*words, "--endpoints", self.endpoints, *more)

    def back_up(self):
        self.client.backup(self.folder / "backup")

    def restore(self, incarnation=2):
        self.stop("n1")
        (self.folder / "n1").rename(self.folder / f"lost-{incarnation}")
        assert run("snapshot", "restore", str(self.folder / "backup"), str(self.folder / "n1")).exit_code == 0
        (self.folder / "backup").unlink()
        self.start("n1")
        node = self.nodes["n1"]
        self.do(node.loop.campaign)
        self.until(lambda: node.effects.acting, "the node leads")
        self.call("cluster.release")
        self.until(lambda: all(each.activation == "active" for each in node.effects.status().values()), "it works")


@pytest.fixture
def bank(tmp_path):
    with Bank(tmp_path) as bank:
        bank.back_up()
        yield bank
        check(bank.nodes["n1"].machine)


def remedies(body):
    """The commands that the first refusal names: for its own row, and for many."""
    return re.search(r":  (fencepost .*)  \(for many:  (.*)\)$", body["problems"][0]["message"]).groups()


def test_a_payout_that_is_refused_as_a_repeat_is_not_replaced(bank):
    bank.pay({"a": 1})
    bank.restore()
    assert bank.pay({"a": 1})["failed"] == 1
    for options in (("--dry-run",), ()):
        assert bank.pay({"a": 1}, *REPLACE, *options)["replaced"] == 0
    assert bank.paid == ["a"]


def test_the_word_for_one_row_lets_only_that_row_be_replaced(bank):
    bank.pay({"paid": 1})
    bank.restore()
    bank.pay({"wrong": -2, "paid": 1})
    one, _ = remedies(bank.pay({"wrong": 2}, *REPLACE))
    assert bank.do_as_told(one, "--dry-run")[0] == 0
    assert [bank.do_as_told(one)[1]["did"] for _ in range(2)] == ["resolved", "unchanged"]
    assert "checked" in bank.get("wrong")["history"][-1]["note"]
    assert bank.pay({"wrong": 2, "paid": 1}, *REPLACE)["replaced"] == 1
    assert bank.paid == ["paid", "wrong~r1"]


@pytest.mark.parametrize("count", [3, 1500])
@pytest.mark.parametrize("ending", ["failed", "failed in the backup", "cancelled"])
def test_one_command_gives_the_word_for_many_rows(bank, ending, count):
    wrong, right = ({f"p{number}": cents for number in range(count)} for cents in (-1, 1))
    if ending == "failed in the backup":
        bank.pay(wrong)
        (bank.folder / "backup").unlink()
        bank.back_up()
    bank.restore()
    if ending == "cancelled":
        bank.client.pause("api")
        bank.pay(wrong, "--wait", "committed")
        bank.do_as_told("fencepost command cancel --resource api --yes")
        bank.client.resume("api")
    bank.pay(wrong)
    refused = bank.pay(right, *REPLACE)
    assert (refused["conflicts"], bank.paid) == (count, [])
    code, answer = bank.do_as_told(remedies(refused)[1], "--yes")
    assert (code, answer["counts"]) == (0, {"resolved": count})
    assert (bank.pay(right, *REPLACE)["replaced"], len(bank.paid)) == (count, count)


def test_the_word_ends_with_the_next_restore(bank):
    bank.restore()
    bank.pay({"a": -1})
    bank.do_as_told(remedies(bank.pay({"a": 1}, *REPLACE))[0])
    bank.back_up()
    bank.restore(3)
    assert (bank.pay({"a": 1}, *REPLACE)["conflicts"], bank.paid) == (1, [])


def test_a_redrive_on_the_operators_word_needs_no_second_word(bank):
    bank.pay({"a": -1})
    (bank.folder / "backup").unlink()
    bank.back_up()
    bank.restore()
    bank.do_as_told("fencepost command redrive a --not-applied")
    bank.wait_for("a", "failed")
    assert (bank.pay({"a": 1}, *REPLACE)["replaced"], bank.paid) == (1, ["a~r1"])


@pytest.mark.parametrize(("age_s", "replaced"), [(3600, 0), (-1, 1)])
def test_a_uuid_that_was_made_after_the_restore_needs_no_word(bank, age_s, replaced):
    bank.restore()
    name = str(uuid.UUID(int=int((time.time() - age_s) * 1000) << 80 | 7 << 76 | 2 << 62))
    bank.pay({name: -1})
    assert bank.pay({name: 1}, *REPLACE)["replaced"] == replaced


def test_a_ledger_vouches_for_what_it_has_refused_but_not_for_what_it_never_saw(bank):
    bank.pay({"paid": 1}, resource="ledger")
    bank.restore()
    bank.pay({"wrong": -1}, *REPLACE, resource="ledger")
    bank.client.pause("ledger")
    bank.pay({"paid": 1}, "--wait", "committed", resource="ledger")
    bank.client.cancel("paid")
    bank.client.resume("ledger")
    body = bank.pay({"wrong": 1, "paid": 2}, *REPLACE, resource="ledger")
    assert (body["replaced"], [each["id"] for each in body["problems"]]) == (1, ["paid"])


def test_a_row_that_was_replaced_in_the_lost_time_does_not_run_under_its_first_id(bank):
    bank.pay({"a": -1})
    bank.pay({"a": 1}, *REPLACE)
    bank.restore()
    body = bank.pay({"a": 1, "b": 2}, *REPLACE)
    assert (body["conflicts"], bank.paid) == (2, ["a~r1"])
    assert body["problems"][0]["message"].endswith("'a~r1' has taken effect, submit the row without --replace")
    assert (bank.pay({"b": 2})["done"], bank.paid) == (1, ["a~r1", "b"])
