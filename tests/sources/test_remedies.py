"""Every state of the log meets every state of the database. The printed remedies must end in a cluster that works."""

from itertools import count, product

import pytest

from .recovering import SimShop

SIDES = ("current", "older", "empty", "later")
"""A later log was recovered into a new incarnation. A later database was used by such a log in a drill."""
CASES = [
    (log, database, remedy)
    for log, database, remedy in product(SIDES, SIDES, ("run", "cancel", "put back"))
    if remedy == "run"
    or (remedy == "cancel" and database in ("older", "empty"))
    or (remedy == "put back" and {log, database} in ({"current", "older"}, {"current", "empty"}))
]
RENEWAL_S = 25


def live_through(log, database, remedy, *, keep_rows=False, idle=False, crash_after=0):
    """Returns whether the crash has happened."""
    with SimShop(keep_rows=keep_rows) as shop:
        logs, databases = {"empty": shop.save_log()}, {"empty": shop.save_database()}
        shop.order("book-1")
        shop.order("charge-1", "cards")
        shop.work()
        shop.order("book-2")
        shop.order("book-2a")
        shop.order("charge-2", "cards")
        logs["older"], databases["older"] = shop.save_log(), shop.save_database()
        for number in range(3, 40):  # The lane gets further than an older log will.
            shop.order(f"book-{number}")
        shop.order("charge-3", "cards")
        if not idle:
            shop.order("renew-1", lane="", in_s=RENEWAL_S)
        shop.work(3)
        logs["current"] = logs["later"] = shop.save_log()
        databases["current"] = shop.save_database()
        if database == "later":
            shop.recover(3)
            shop.work()
        elif database != "current":
            shop.put_database(databases[database])
        if log != "current" or database == "later":
            shop.put_log(logs[log])
        if log == "later":
            shop.recover(2)

        shop.crash_after = crash_after
        shop.work()
        if remedy == "put back":
            assert any("latest data" in each.remedy for each in shop.findings())
            shop.put_database(databases["current"]) if log == "current" else shop.put_log(logs["current"])
            shop.work()
            assert idle or not shop.findings()
        shop.repair(cancel=remedy == "cancel")
        has_crashed, shop.crash_after = not shop.crash_after, 0

        lost_renewal = "renew-1" not in shop.rows and "renew-1" in shop.node("n1").machine.commands
        for name in ("book-3", "book-40", "charge-3", "charge-4", "renew-1", "renew-2"):
            if name not in shop.rows:  # An older database gives out the ids of its lost rows again.
                shop.order(name, "cards" if name.startswith("charge") else "db")
        shop.repair(cancel=False)
        shop.work(RENEWAL_S)
        executions = shop.executions()
        assert (shop.findings(), shop.database.operation_ids()) == ([], [])
        assert {name: executions[name] for name in shop.rows} == dict.fromkeys(shop.rows, 1)
        assert max(executions.values()) == shop.settlements("charge-4") == 1
        if log in ("current", "later"):
            assert {shop.settlements(name) for name in shop.rows if name.startswith("charge")} == {1}
            assert ("charge-3~reused-2" in shop.rows) == (database in ("older", "empty") and remedy != "put back")
        if lost_renewal:
            assert (executions["renew-1"], executions["renew-1~reused-2"]) == (remedy == "run", 1)
        return has_crashed


@pytest.mark.slow
@pytest.mark.parametrize(("keep_rows", "idle"), [(False, False), (True, False), (False, True)])
@pytest.mark.parametrize(("log", "database", "remedy"), CASES)
def test_remedies_end_in_a_cluster_that_works(log, database, remedy, keep_rows, idle):
    live_through(log, database, remedy, keep_rows=keep_rows, idle=idle)


@pytest.mark.endure
@pytest.mark.parametrize(("log", "database", "remedy"), CASES[1:])
def test_remedies_survive_a_crash_after_each_action(log, database, remedy):
    steps = next(step for step in count(1) if not live_through(log, database, remedy, crash_after=step))
    assert steps > 2
