"""Events in which the shop's database is replaced by a standby or a backup, while work is in progress."""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Iterator

from .databases import Postgres
from .disasters import move_on_from
from .incidents import burst
from .losses import Loss
from .rules import Violation, Work
from .site import RECOVERY_S, Site

LAG_S = 1.0
LEAD_IN_S = 3.0
"""In a series, the customers order for at least this long before the standby falls behind."""
LEAD_OUT_S = 2.0
"""The customers order throughout the failover, and for this long afterwards. A slow machine can then catch up."""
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
    _repair(site, loss)


def failover(site: Site) -> None:
    """The standby lacks each kind of work, even if the shop is quiet."""
    standby = _add_standby(site, "async")
    withdrawn = site.customers.place(in_s=12)
    burst(site)
    _cut_off(standby)
    site.customers.cancel(withdrawn)
    site.customers.place(in_s=12)
    burst(site)
    site.processes.supervise(site.random.choice([LAG_S, 4 * LAG_S]))
    burst(site)
    _repair(site, _promote(site, standby))


def lagging_failovers(site: Site) -> None:
    for load, loss in _series(site, "async"):
        site.report(f"{load}; {_repair(site, loss)}")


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


def _series(site: Site, replication: str) -> Iterator[tuple[str, Loss]]:
    """Fail over under load, again and again. Yields the rate and the lag that each failover had, and its loss."""
    customers = site.customers
    for _ in range(site.plan.failovers):
        standby = _add_standby(site, replication)
        customers.limit = math.inf
        site.processes.supervise(1)  # The customers begin with a rush, which is not measured.
        began = time.time()
        site.processes.supervise(LEAD_IN_S + site.random.random())
        lag_s = _fall_behind(site, standby) if replication == "async" else 0
        confirmed = sum(order.confirmed and order.answered_at > began for order in list(customers.orders.values()))
        load = f"{confirmed / (time.time() - began):.0f} orders a second, lag {lag_s:.1f} s"
        loss = _promote(site, standby)
        customers.limit = len(customers.orders) + LEAD_OUT_S / site.load.pause_s
        yield load, loss


def _fall_behind(site: Site, standby: Postgres) -> float:
    """Returns the lag. On a slow machine it exceeds ``LAG_S``, because every failover must lose a paid order."""
    _cut_off(standby)
    orders, began = site.customers.orders, time.monotonic()
    first = len(orders) + 1
    site.processes.supervise(LAG_S)
    site.processes.wait_until(
        lambda: any(site.providers.has_applied(Work("charge", ticket)) for ticket in range(first, len(orders) + 1)),
        "a paid order that the standby lacks",
    )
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


def _cut_off(standby: Postgres) -> None:
    """Let the standby fall behind. A delayed replay would lose nothing, because a promotion completes the replay."""
    standby.configure("primary_conninfo", "")


def _promote(site: Site, standby: Postgres) -> Loss:
    assert isinstance(site.database, Postgres)
    site.note(f"failover after {len(site.customers.orders)} orders")
    return Loss(*site.database.fail_over(standby))


def _repair(site: Site, loss: Loss) -> str:
    """Judge the lists, call the operator, and go on until the shop has used every lost id again. Returns a summary."""
    burst(site)
    listed = site.judge.compare_lists(loss)
    site.operator.expects_loss = True
    site.operator.attend(site.judge.alarm())
    site.recover(quiet=False)
    last_row = max(row.id for row in loss.before.rows.values())
    burst(site)
    while max(row.id for row in site.judge.read().rows.values()) < last_row:
        burst(site)
    site.recover(quiet=False)
    _await_renewals(site, {work for work in loss.rows if work.effect == "renew"})
    if left := site.form.lines("cluster", "losses"):
        raise Violation(4, f"{left[0]['id']} is still listed after the printed repair")
    counts = Counter(each.lost for each in listed)
    paid = sum(work.effect == "charge" and site.providers.has_applied(work) for work in loss.rows)
    return (
        f"{len(loss.orders)} orders lost, {paid} of them paid; listed {counts['row']} rows, "
        f"{counts['effect']} effects and {counts['cancellation']} cancellations"
    )


def _await_renewals(site: Site, lost: set[Work]) -> None:
    """Wait for each lost period. The last may come first, if it reached the new primary before it could be held."""
    end, evidence = time.monotonic() + RECOVERY_S * len(lost), site.judge.evidence
    while missing := lost - dict(site.judge.read().applied).keys():
        if time.monotonic() > end:
            raise Violation(2, f"{min(missing)} has not taken effect after the printed repair")
        site.recover(evidence.unfinished()[evidence.next_renewal()], quiet=False)
