"""Query functions, and the horizon within which an attempt may be repeated under its key."""

import asyncio
import json
from typing import Any

import pytest

from fencepost.base.errors import ConfigurationError
from fencepost.outbox.handlers import EffectContext
from fencepost.outbox.resource import AttemptOutcome, AttemptStatus, Guarantee, QueryResult, QueryStatus
from fencepost.resources.python.adapter import HORIZON_NS, PythonEffect, PythonResource

from ..subjects import attempt_of, token

SUCCEEDED, UNKNOWN, DOUBT = AttemptStatus.SUCCEEDED, AttemptStatus.UNKNOWN, AttemptStatus.DOUBT


class Mail:
    """The target, and the calls that it received."""

    def __init__(self, *, says: Any = None, fails: bool = False) -> None:
        self.says = says
        self.fails = fails
        self.sent = 0
        self.asked: list[str] = []

    async def send(self, context: EffectContext, payload: Any) -> Any:
        self.sent += 1
        if self.fails:
            raise ConnectionResetError("in the middle")
        return {"sent": self.sent}

    def query(self, context: EffectContext, payload: Any) -> Any:
        self.asked.append(context.operation_id)
        if isinstance(self.says, Exception):
            raise self.says
        return self.says


async def run(
    mail: Mail, guarantee: Guarantee, *, age_ns: int = 0, asking: bool = True, horizon_ns: int = HORIZON_NS
) -> AttemptOutcome:
    resource = PythonResource(
        "mail",
        {"send": PythonEffect(mail.send, query=mail.query if asking else "")},
        guarantee=guarantee,
        allow_duplicates=guarantee is Guarantee.NAKED,
        horizon_ns=horizon_ns,
    )
    await resource.open()
    try:
        each = attempt_of({}, "a", 1, effect="send", number=2)._replace(age_ns=age_ns)
        (outcome,) = await resource.execute(token(1), "n1", [each])
        return outcome
    finally:
        await resource.close()


@pytest.mark.parametrize(
    ("guarantee", "age_ns", "horizon_ns", "expected"),
    [
        (Guarantee.KEYED, HORIZON_NS, HORIZON_NS, SUCCEEDED),
        (Guarantee.KEYED, HORIZON_NS + 1, HORIZON_NS, DOUBT),
        (Guarantee.KEYED, 100 * HORIZON_NS, 0, SUCCEEDED),
        (Guarantee.FENCED, 100 * HORIZON_NS, HORIZON_NS, SUCCEEDED),
        (Guarantee.NAKED, 100 * HORIZON_NS, HORIZON_NS, SUCCEEDED),
    ],
)
async def test_past_the_horizon_a_keyed_operation_is_not_retried(
    guarantee: Guarantee, age_ns: int, horizon_ns: int, expected: AttemptStatus
) -> None:
    mail = Mail()
    outcome = await run(mail, guarantee, age_ns=age_ns, asking=False, horizon_ns=horizon_ns)
    assert (outcome.status, mail.sent) == (expected, int(expected is SUCCEEDED))


@pytest.mark.parametrize(
    ("says", "expected", "result", "sent"),
    [
        ({"id": 7}, SUCCEEDED, {"id": 7}, 0),
        (True, SUCCEEDED, True, 0),
        (0, SUCCEEDED, 0, 0),
        (False, SUCCEEDED, {"sent": 1}, 1),
        (None, DOUBT, None, 0),
        (OSError("away"), DOUBT, None, 0),
    ],
)
async def test_past_the_retry_horizon_the_query_is_called_instead_of_the_handler(
    says: Any, expected: AttemptStatus, result: Any, sent: int
) -> None:
    mail = Mail(says=says)
    outcome = await run(mail, Guarantee.KEYED, age_ns=HORIZON_NS + 1)
    assert (outcome.status, mail.sent, mail.asked) == (expected, sent, ["a"])
    assert outcome.replayed is (expected is SUCCEEDED and not sent)
    assert json.loads(outcome.result or b"null") == result


@pytest.mark.parametrize(
    ("says", "expected"), [({"id": 7}, SUCCEEDED), (False, UNKNOWN), (None, UNKNOWN), (OSError("away"), UNKNOWN)]
)
async def test_an_unanswered_naked_attempt_is_queried_and_only_the_answer_applied_is_trusted(
    says: Any, expected: AttemptStatus
) -> None:
    """The answer "not applied" is not final: the first request may still arrive, and a retry would then duplicate
    it.
    """
    mail = Mail(says=says, fails=True)
    outcome = await run(mail, Guarantee.NAKED)
    assert (outcome.status, mail.sent, mail.asked) == (expected, 1, ["a"])


async def test_no_query_is_made_if_the_target_deduplicates() -> None:
    for guarantee in (Guarantee.KEYED, Guarantee.FENCED):
        mail = Mail(says=True, fails=True)
        assert (await run(mail, guarantee)).status is UNKNOWN
        assert mail.asked == []


async def test_a_query_that_hangs_times_out() -> None:
    async def hangs(context: EffectContext, payload: Any) -> Any:
        await asyncio.Event().wait()

    mail = Mail(fails=True)
    effect = PythonEffect(mail.send, timeout_ns=50_000_000, query=hangs)
    resource = PythonResource("mail", {"send": effect}, guarantee=Guarantee.NAKED, allow_duplicates=True)
    await resource.open()
    (outcome,) = await resource.execute(token(1), "n1", [attempt_of({}, "a", 1, effect="send")])
    assert outcome.status is UNKNOWN
    await resource.close()


async def test_a_missing_query_function_is_reported_at_open() -> None:
    effect = PythonEffect("json:dumps", query="json:missing")
    resource = PythonResource("mail", {"send": effect}, guarantee=Guarantee.KEYED)
    with pytest.raises(ConfigurationError, match="json has no function missing"):
        await resource.open()
    await resource.close()


@pytest.mark.parametrize(
    ("says", "answer"),
    [
        ({"id": 7}, QueryResult(QueryStatus.APPLIED, b'{"id":7}')),
        (True, QueryResult(QueryStatus.APPLIED, b"true")),
        (False, QueryResult(QueryStatus.NOT_APPLIED)),
        (None, QueryResult(QueryStatus.UNKNOWN)),
        (OSError("away"), QueryResult(QueryStatus.UNKNOWN)),
    ],
)
async def test_a_later_leader_may_query_whether_an_operation_was_applied(says: Any, answer: QueryResult) -> None:
    mail = Mail(says=says)
    effect = PythonEffect(mail.send, query=mail.query)
    resource = PythonResource("mail", {"send": effect}, guarantee=Guarantee.NAKED, allow_duplicates=True)
    await resource.open()
    await resource.claim(token(2), "n2")
    assert await resource.query(attempt_of({}, "a", 1, effect="send")) == answer
    assert await resource.query(attempt_of({}, "a", 1, effect="unheard-of")) == QueryResult(QueryStatus.UNKNOWN)
    assert not resource.absence_is_final, "no claim has reached the other side"
    assert (mail.sent, mail.asked) == (0, ["a"])
    await resource.close()
