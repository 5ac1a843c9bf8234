"""Each rule of the simulated releases rejects a history that breaks it."""

import pytest

from fencepost.jepsen.rigs.releases.rules import (
    ALTERED,
    SKIPPED,
    History,
    Payment,
    Read,
    Row,
    State,
    contradictions,
    false_alarms,
)

PAID = Row(1, "p1", "a", 10, 10, "")
BALANCES = {"a": 10, "b": 0, "c": 0}
FINAL = State(BALANCES, [PAID], ["p1"], [])


def history_of(*, reads=(), mails=("m1",), note="", **told):
    payment = Payment("p1", "Pay", "a", 10, note, **{"answers": [(1, 10)], "open_tries": 1, **told})
    return History(payments=[payment], reads=[Read("n1", 1, 1, BALANCES), *reads], mails={"p1": set(mails)})


def test_consistent_history_passes():
    assert [*contradictions(history_of(), FINAL), *false_alarms(history_of())] == []


@pytest.mark.parametrize(
    ("history", "final", "problem"),
    [
        (history_of(answers=[(1, 10), "PROPOSAL_ABANDONED"]), FINAL, "a retry got another answer"),
        (history_of(answers=[(1, 11)]), FINAL, "a receipt is contradicted"),
        (history_of(answers=["PROPOSAL_REJECTED"]), FINAL, "applied although it was refused"),
        (history_of(answers=[], open_tries=0), FINAL, "applied although it was refused"),
        (history_of(note="gift"), FINAL, "a field was lost"),
        (history_of(mails=()), FINAL, "0 mails"),
        (history_of(mails=("m1", "m2")), FINAL, "2 mails"),
        (history_of(answers=["PROPOSAL_ABANDONED"]), State(dict.fromkeys("abc", 0), [], [], []), "1 mails"),
        (history_of(), FINAL._replace(journal=[PAID, PAID]), "applied twice"),
        (history_of(), FINAL._replace(mailed=["p1", "p1"]), "was applied 2 times"),
        (history_of(), FINAL._replace(mailed=["p2"]), "without its payment"),
        (history_of(), FINAL._replace(journal=[PAID._replace(note=ALTERED)]), "an altered state has won"),
        (history_of(), FINAL._replace(accounts={"a": 10}), "an altered state has won"),
        (history_of(), FINAL._replace(journal=[PAID._replace(balance=9)]), "do not add up"),
        (history_of(), FINAL._replace(percent=36), "a flipped bit has gone unnoticed"),
        (history_of(), FINAL._replace(journal=[PAID._replace(cents=3)]), "another amount was paid"),
        (history_of(reads=[Read("n2", 1, 0, dict.fromkeys("abc", 0))]), FINAL, "a read is stale"),
        (history_of(reads=[Read("n2", 0, 1, BALANCES | {"a": 11})]), FINAL, "a read is contradicted"),
        (history_of(reads=[Read("n2", 0, 2, BALANCES)]), FINAL, "a read is contradicted"),
    ],
)
def test_contradiction_is_found(history, final, problem):
    assert problem in "\n".join(contradictions(history, final))


@pytest.mark.parametrize(
    ("history", "cause"),
    [
        (History(causes={"altered"}, alarms={"split": "replicas differ"}), "split without a majority"),
        (History(causes={"flipped", "lost"}, alarms={"overruled": "n1 has given way"}), "fee"),
        (History(causes={"reworded"}, alarms={"diverged": "n1 differs"}), "altered"),
        (history_of(refusals=["FIELD_UNKNOWN"]), "field"),
        (history_of(answers=[SKIPPED]), "skip"),
    ],
)
def test_alarm_needs_its_cause(history, cause):
    assert len(list(false_alarms(history))) == 1
    history.causes.add(cause)
    assert list(false_alarms(history)) == []


def test_sound_payment_is_abandoned_only_if_its_account_may_be_lost():
    history = history_of(answers=["PROPOSAL_ABANDONED"])
    history.may_win.add("accounts lack b")
    assert list(false_alarms(history))
    history.may_win.add("accounts lack a")
    assert not list(false_alarms(history))


def test_edit_that_may_win_excuses_nothing_else():
    history, final = history_of(), FINAL._replace(journal=[PAID._replace(note=ALTERED)])
    history.may_win |= final.flaws()
    assert not list(contradictions(history, final))
    assert list(contradictions(history, final._replace(accounts=BALANCES | {"b": 1000})))
    history.payments[0].answers = [(1, 11)]
    assert list(contradictions(history, final))


def test_split_excuses_other_answers_but_no_repeat_and_no_flipped_bit():
    history = history_of(answers=[(1, 11)])
    history.excuses.add("split")
    assert not list(contradictions(history, FINAL))
    assert list(contradictions(history, FINAL._replace(journal=[PAID, PAID])))
    assert list(contradictions(history, FINAL._replace(mailed=["p1", "p1"])))
    assert list(contradictions(history, FINAL._replace(percent=36)))
