"""Events in which the shop's database is replaced by a standby or a backup, while work is in progress."""

import itertools
import math
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from .databases import Postgres
from .disasters import move_on_from
from .incidents import burst
from .losses import Loss
from .rules import FAR_S, Exemption, Order, Violation, Work
from .site import RECOVERY_S, Site

LAG_S = 1.0
LEAD_IN_S = 3.0
"""In a series, the customers order for at least this long before the standby falls behind."""
LEAD_OUT_S = 2.0
"""The customers order throughout the failover, and for this long afterwards. A slow machine can then catch up."""
SPLIT_S = 1.0
"""How long the shop's views go on writing to an old primary that stays up."""
UNNOTICED_S = 5.5
"""How long the leader may go on reading an old primary that stays up: five seconds, and the time of a login."""
OUTAGE = {"unavailable", "errors", "starting", "inactive", "unread-source", "blocked-lane", "turned-away", "stalled"}
"""The causes of findings that a database without an answer explains. They must end without the operator."""


def restore_database(site: Site) -> None:
    move_on_from(site, site.database.back_up)
    burst(site)
    site.processes.stop(*site.processes.programs)
    before = site.database.tables()
    site.database.restore()
    loss = Loss(before, site.database.tables())
    site.form.start(*site.processes.programs)
    _repair(site, lambda: loss)


def failover(site: Site) -> None:
    """The standby lacks each kind of work, even if the shop is quiet."""
    standby = _add_standby(site, "async")
    withdrawn = site.customers.place(in_s=12)
    burst(site)
    _cut_off(site, standby)
    site.customers.cancel(withdrawn)
    site.customers.place(in_s=12)
    burst(site)
    site.processes.supervise(site.random.choice([LAG_S, 4 * LAG_S]))
    burst(site)
    with _promoted(site, standby, site.plan.primaries[0]) as (_, read_loss):
        _repair(site, read_loss)


def lagging_failovers(site: Site) -> None:
    for load, read_loss in _series(site, "async"):
        site.report(f"{load}; {_repair(site, read_loss)}")


def synchronous_failovers(site: Site) -> None:
    """No operator comes, and no exemption is granted."""
    for load, _ in _series(site, "sync"):
        seen, began = site.judge.causes(), time.time()
        while seen <= OUTAGE and site.judge.waiting(began):
            if time.time() > began + RECOVERY_S:
                raise Violation(2, f"the work does not end after the failover: {site.judge.alarm()}")
            site.processes.supervise(1)
            seen |= site.judge.causes()
        if seen - OUTAGE or site.form.lines("cluster", "losses"):
            raise Violation(3, f"nothing was lost, but the check has found {sorted(seen)}: {site.judge.alarm()}")
        site.report(f"{load}; nothing listed; passing findings: {', '.join(sorted(seen)) or 'none'}")


def _series(site: Site, replication: str) -> Iterator[tuple[str, Callable[[], Loss]]]:
    """Fail over under load, again and again. Yields the rate and the lag that each failover had, and its loss."""
    customers = site.customers
    for primary in itertools.islice(itertools.cycle(site.plan.primaries), site.plan.failovers):
        standby = _add_standby(site, replication)
        customers.limit = math.inf
        site.processes.supervise(1)  # The customers begin with a rush, which is not measured.
        began = time.time()
        site.processes.supervise(LEAD_IN_S + site.random.random())
        lag_s = _fall_behind(site, standby) if replication == "async" else 0
        confirmed = sum(order.confirmed and order.answered_at > began for order in list(customers.orders.values()))
        load = f"{confirmed / (time.time() - began):.0f} orders a second, lag {lag_s:.1f} s"
        with _promoted(site, standby, primary) as (how, read_loss):
            customers.limit = len(customers.orders) + LEAD_OUT_S / site.load.pause_s
            yield f"{how}; {load}", read_loss


def _fall_behind(site: Site, standby: Postgres) -> float:
    """Returns the lag. On a slow machine it exceeds ``LAG_S``, because every failover must lose a paid order."""
    began = time.monotonic()
    _cut_off(site, standby)
    site.processes.supervise(began + LAG_S - time.monotonic())
    return time.monotonic() - began


def _add_standby(site: Site, replication: str) -> Postgres:
    primary = site.database
    assert isinstance(primary, Postgres)
    standby = Postgres(site.folder, site.stack, primary.server)
    if replication == "sync":
        primary.configure("synchronous_standby_names", "*")
    streams = "SELECT 1 FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = :replication"
    site.processes.wait_until(lambda: primary.execute(streams, replication=replication), "the standby")
    return standby


def _cut_off(site: Site, standby: Postgres) -> None:
    """Let the standby fall behind. A delayed replay would lose nothing, because a promotion completes the replay.

    It then misses an order that is charged, but whose provider answers only when a new order has its number.
    """
    standby.configure("primary_conninfo", "")
    site.processes.wait_until(lambda: not standby.execute("SELECT 1 FROM pg_stat_wal_receiver"), "the standby's lag")
    site.providers.kept_waiting = f"patient{len(site.customers.orders)}"
    charge = Work("charge", _place(site, site.providers.kept_waiting, charge_only=True).ticket)
    site.processes.wait_until(lambda: site.providers.has_applied(charge), "a paid order that the standby lacks")


@contextmanager
def _promoted(site: Site, standby: Postgres, primary: str) -> Iterator[tuple[str, Callable[[], Loss]]]:
    """Yields how the failover went, and what reads its loss. The old primary is removed only after the block."""
    database, orders = site.database, site.customers.orders
    assert isinstance(database, Postgres)
    # The views must reconnect, or the shop would stand still. Handlers that do so reach the new server before the
    # source does, and those that do not must be rid of their connections by fencepost.
    pools = ["views", "handlers"][: site.random.choice([1, 2])] if primary != "crashes" else []
    how = f"the primary {primary.replace('-', ' ')}" + f", the {' and '.join(pools)} reconnect" * bool(pools)
    site.note(f"failover after {len(orders)} orders: {how}")
    survived, moved_at = database.fail_over(standby, primary), time.time()
    site.note("the address has moved")
    if primary == "stays-up":
        site.processes.supervise(SPLIT_S)
    if database.pooler:
        database.pooler.reconnect()
    for pool in pools:
        (site.folder / f"reconnect-{pool}").touch()
    if primary == "stays-up":
        uncancelled = [order for order in list(orders.values()) if order.cancelled_at > moved_at]
        due = [order for order in uncancelled if moved_at < (order.due or 0) < moved_at + UNNOTICED_S]
        site.judge.exempt(Exemption.OLD_PRIMARY_READ, [Work("charge", order.ticket) for order in due])

    def read_loss() -> Loss:
        loss = Loss(standby.tables(), survived)
        for ticket in loss.orders:
            orders[ticket].astray = primary == "stays-up" and not 0 < orders[ticket].answered_at <= moved_at
        return loss

    yield how, read_loss
    database.retire(standby)


def _place(site: Site, customer: str = "", *, in_s: float = 0, charge_only: bool = False) -> Order:
    """Order until the shop confirms it."""
    placed: list[Order] = []

    def is_confirmed() -> bool:
        placed.append(site.customers.place(customer, in_s=in_s, charge_only=charge_only))
        return placed[-1].confirmed

    site.processes.wait_until(is_confirmed, "an order")
    return placed[-1]


def _reuse_numbers(site: Site, loss: Loss) -> Order:
    """Order until the provider may answer. One order is cancelled at once, and the returned one is still to be."""
    early, late = _place(site, in_s=FAR_S), _place(site, in_s=FAR_S)
    site.customers.cancel(early)
    orders, waiting = site.customers.orders, site.providers.kept_waiting
    number = max((row.id for ticket, row in loss.before.rows.items() if orders[ticket].customer == waiting), default=0)
    while site.database.execute("SELECT max(id) FROM orders")[0][0] < number:
        _place(site)
    site.note("lost numbers are in use again")
    site.providers.kept_waiting = None
    burst(site)
    return late


def _repair(site: Site, read_loss: Callable[[], Loss]) -> str:
    """Use lost numbers again, judge the lists, and call the operator. Returns a summary."""
    began, late = time.monotonic(), _reuse_numbers(site, read_loss())
    loss, listed = site.judge.compare_lists(read_loss)
    listed_s = time.monotonic() - began
    site.operator.expects_loss = True
    site.operator.attend(site.judge.alarm())
    site.recover(quiet=False)
    site.customers.cancel(late)
    burst(site)
    site.recover(quiet=False)
    _await_renewals(site, {work for work in loss.rows if work.effect == "renew"})
    site.judge.expect_no_losses()
    counts, numbers = Counter(each.lost for each in listed), {loss.before.rows[ticket].id for ticket in loss.orders}
    reused = [row for row in site.judge.evidence.rows.values() if row.id in numbers]
    paid = sum(work.effect == "charge" and site.providers.has_applied(work) for work in loss.rows)
    return (
        f"{len(loss.orders)} orders lost, {paid} of them paid; {len(reused)} numbers reused, "
        f"{sum(row.withdrawn for row in reused)} of them cancelled; listed {counts['row']} rows, "
        f"{counts['effect']} effects and {counts['cancellation']} cancellations within {listed_s:.0f} s"
    )


def _await_renewals(site: Site, lost: set[Work]) -> None:
    """Wait for each lost period. The last may come first, if it reached the new primary before it could be held."""
    end, evidence = time.monotonic() + RECOVERY_S * len(lost), site.judge.evidence
    while missing := lost - dict(site.judge.read().applied).keys():
        if time.monotonic() > end:
            raise Violation(2, f"{min(missing)} has not taken effect after the printed repair")
        site.recover(evidence.unfinished()[evidence.next_renewal()], quiet=False)
