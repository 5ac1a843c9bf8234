"""What must hold with every driver."""

from contextlib import suppress

import pytest

from fencepost import Permanent, StaleLeader
from fencepost.outbox.resource import AttemptStatus, QueryStatus
from fencepost.resources.common.ledger.audit import check_ledger

from .support import DRIVERS, NEW, OLD, attempt, execute, outcome_of, pay, using

every_driver = using(*DRIVERS)


@every_driver
async def test_a_command_is_applied_once_under_the_fence(bank):
    old = await bank.resource()
    assert await outcome_of(old, attempt("a", 5, lane="l")) == (AttemptStatus.SUCCEEDED, b'{"attempt":1}', "", False, 0)
    new = await bank.resource(token=NEW)
    repeat = await outcome_of(new, attempt("a", 5, lane="l", number=2), NEW)
    assert (repeat.result, repeat.replayed) == (b'{"attempt":1}', True)
    assert "OPERATION_ID_REUSED" in (await outcome_of(new, attempt("a", 6, payload=b"2"), NEW)).error
    assert "LANE_SUPERSEDED" in (await outcome_of(new, attempt("b", 4, lane="l"), NEW)).error
    with pytest.raises(StaleLeader):
        await outcome_of(old, attempt("c", 7))
    assert await new.query(attempt("a", 5, lane="l")) == (QueryStatus.APPLIED, b'{"attempt":1}')
    assert (await new.query(attempt("c", 7))).found is QueryStatus.NOT_APPLIED
    assert await old.fence() == (NEW, "n2")
    await outcome_of(new, attempt("d", 8), NEW)
    assert bank.payments() == ["a", "d"]
    ledger = bank.ledger()
    assert check_ledger(ledger) == []
    assert [(each.token, each.operations) for each in ledger.refusals] == [(OLD, ["c"])]

    assert await new.forget(NEW, "n2", 6, 10) is False
    assert [each.operation_id for each in bank.ledger().operations] == ["d"]
    other = await bank.resource(token=None, cluster="two")
    assert (await other.foreign_fence()).cluster == "one"
    assert await other.release(OLD, "n1", "one")
    assert not (await outcome_of(other, attempt("d", 1))).replayed


@every_driver
async def test_attempts_that_are_ruled_out_are_never_applied_but_later_ones_are(bank):
    old = await bank.resource()
    for name, number in [("a", 1), ("a", 2), ("a", 1), ("b", 5), ("c", 5)]:
        assert await old._rule_out(OLD, "n1", attempt(name, number=number))
    for number in (1, 2):
        assert (await outcome_of(old, attempt("a", number=number))).status is AttemptStatus.NOT_ATTEMPTED
    assert ((await old.query(attempt("a"))).found, bank.ledger().operations) == (QueryStatus.NOT_APPLIED, [])
    new = await bank.resource(token=NEW)
    await outcome_of(new, attempt("c"), NEW)
    for name, later in [("a", attempt("a", number=3)), ("b", attempt("b", 2))]:
        await new._rule_out(NEW, "n2", attempt(name, number=2))
        await outcome_of(new, later, NEW)
    await new._rule_out(NEW, "n2", attempt("a", number=4))
    assert await new.query(attempt("a")) == (QueryStatus.APPLIED, b'{"attempt":3}')
    assert (bank.payments(), check_ledger(bank.ledger())) == (["c", "a", "b"], [])
    with pytest.raises(StaleLeader):
        await old._rule_out(OLD, "n1", attempt("d"))


@every_driver
async def test_a_failure_is_rolled_back_and_leaves_the_connection_usable(bank):
    def script(context, payload, connection):
        result = yield from pay(context, payload, connection)
        if payload == 2:
            raise KeyError("bug")
        if payload == 3:
            raise Permanent("declined")
        if payload == 4:
            yield execute(connection, "SELECT * FROM nowhere")
        if payload == 5:  # Only the commit notices this.
            yield execute(connection, "UPDATE payments SET account = 'nobody'")
        return result

    resource = await bank.resource(script)
    for payload, status, why in [
        (b"2", AttemptStatus.RETRY, "KeyError"),
        (b"3", AttemptStatus.FAILED, "declined"),
        (b"4", AttemptStatus.RETRY, "nowhere"),
        (b"5", AttemptStatus.RETRY, "foreign key"),
    ]:
        outcome = await outcome_of(resource, attempt("a", payload=payload))
        assert outcome.status is status
        assert why.lower() in outcome.error.lower()
    assert (await outcome_of(resource, attempt("b"))).status is AttemptStatus.SUCCEEDED
    assert bank.payments() == ["b"]


@using(*(each for each in DRIVERS if ":asyncpg" not in each))  # asyncpg has no such methods.
@pytest.mark.parametrize("verb", ["commit", "rollback"])
async def test_a_handler_cannot_end_the_transaction_with_a_method(bank, verb):
    def script(context, payload, connection):
        yield from pay(context, payload, connection)
        if payload == 2:
            with suppress(Exception):
                yield getattr(connection, verb)()
            yield from pay(context, payload, connection)
            yield connection.commit()

    resource = await bank.resource(script)
    assert (await outcome_of(resource, attempt("a", payload=b"2"))).status is AttemptStatus.RETRY
    assert (await outcome_of(resource, attempt("b"))).status is AttemptStatus.SUCCEEDED
    assert bank.payments() == ["b"]


@using(*(each for each in DRIVERS if each.endswith(("sqlite3", "django", "session", "psycopg", ":asyncpg"))))
@pytest.mark.parametrize("statement", ["COMMIT", "ROLLBACK"])
async def test_sql_that_ends_the_transaction_never_applies_a_command_twice(bank, statement):
    def script(context, payload, connection):
        yield execute(connection, statement) if statement == "ROLLBACK" else None
        yield from pay(context, payload, connection)
        yield execute(connection, "COMMIT")

    resource = await bank.resource(script)
    statuses = {(await outcome_of(resource, attempt("a", number=number))).status for number in (1, 2)}
    found = (await resource.query(attempt("a"))).found
    if statement == "ROLLBACK" and bank.driver in ("django", "session", "session+psycopg"):
        assert (bank.payments(), statuses, found) == ([], {AttemptStatus.DOUBT}, QueryStatus.UNKNOWN)
    elif bank.payments():
        assert (bank.payments(), statuses, found) == (["a"], {AttemptStatus.DOUBT}, QueryStatus.UNKNOWN)
    else:
        assert (statuses, found) == ({AttemptStatus.RETRY}, QueryStatus.NOT_APPLIED)


@using(*(each for each in DRIVERS if "django" in each or each.split(":")[1].startswith(("session", "connection"))))
@pytest.mark.parametrize("statement", ["COMMIT", "ROLLBACK"])
async def test_a_framework_executes_nothing_after_sql_that_ends_the_transaction(bank, statement):
    """Such a write would have no record, so it would be repeated if the process died in the handler."""

    def script(context, payload, connection):
        with suppress(Exception):
            yield execute(connection, statement)
        yield from pay(context, payload, connection)
        yield execute(connection, "COMMIT")

    resource = await bank.resource(script)
    assert (await outcome_of(resource, attempt("a"))).status is AttemptStatus.DOUBT
    assert bank.payments() == []
    assert bank.url or bank.query("SELECT * FROM fencepost_pass") == []
