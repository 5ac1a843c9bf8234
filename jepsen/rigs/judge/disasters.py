"""Events in which the log or the database goes back in time, and the manual's way out of each."""

from __future__ import annotations

import shutil
import signal
from collections.abc import Callable
from functools import partial

from .forms import Cluster
from .incidents import HANDLERS, burst
from .rules import FINAL, Exemption, Work
from .site import LOOK_EVERY_S, Site

WINDOW = 150
"""How many orders a rush may be ahead of their charges."""


def _move_on_from(site: Site, copy: Callable[[], None]) -> set[int]:
    """Take a copy, and then do each kind of work that it lacks. Returns the orders whose charges ended before it."""
    ended = _ended_charges(site)
    withdrawn = site.customers.place(in_s=12)
    site.customers.place(in_s=3)
    site.processes.supervise(0.5)
    burst(site)
    copy()
    site.customers.cancel(withdrawn)
    site.customers.place(in_s=12)
    burst(site)
    site.processes.supervise(4)
    return ended


# -- wrong volumes ------------------------------------------------------------------------------------


def empty_disk(site: Site) -> None:
    _start_on_wrong_volumes(site, _move_on_from(site, partial(_back_up, site)), older=False)


def older_copy(site: Site) -> None:
    def copy() -> None:
        _back_up(site)
        site.processes.signal(signal.SIGSTOP, *site.form.node_hosts)
        site.processes.supervise(0.2)
        for node in site.form.nodes:
            shutil.copytree(site.folder / node, site.folder / f"{node}.older")
        site.processes.signal(signal.SIGCONT, *site.form.node_hosts)

    _start_on_wrong_volumes(site, _move_on_from(site, copy), older=True)


def _start_on_wrong_volumes(site: Site, ended_before_copy: set[int], *, older: bool) -> None:
    """One node of three is replaced. For all nodes, see "When the log and a database disagree" in docs/backup.md."""
    form, folder = site.form, site.folder
    nodes, hosts = form.nodes, form.node_hosts
    if isinstance(form, Cluster) and site.random.random() < 0.4:
        nodes = hosts = [site.random.choice(nodes)]
    site.note(f"it hits {', '.join(nodes)}")
    site.processes.stop(*hosts)
    for node in nodes:
        (folder / node).rename(folder / f"{node}.right")
        if older:
            (folder / f"{node}.older").rename(folder / node)
    form.start(*hosts, may_refuse=True)
    site.customers.place()
    alarm = site.await_alarm(8)
    if isinstance(form, Cluster) and len(nodes) == 1:
        form.replace(*nodes)
    elif alarm and site.random.random() < 0.5:
        site.note("the right volumes are gone")
        _begin_incarnation(site, ended_before_copy, recover=older and len(nodes) == 1)
    elif alarm:
        site.note("operator: mount the right volumes")
        site.processes.stop(*hosts)
        for node in nodes:
            shutil.rmtree(folder / node, ignore_errors=True)
            (folder / f"{node}.right").rename(folder / node)
        form.start(*hosts)
    for spare in [*folder.glob("*.right"), *folder.glob("*.older")]:
        shutil.rmtree(spare)


# -- a restore of the nodes ---------------------------------------------------------------------------


def restore_nodes(site: Site) -> None:
    ended = _move_on_from(site, partial(_back_up, site))
    burst(site)
    _begin_incarnation(site, ended)


def total_loss(site: Site) -> None:
    """A backup after a third of the plan's orders, and the loss of every node's disk after two thirds."""
    _sell(site, site.plan.orders // 3)
    ended = _ended_charges(site)
    _back_up(site)
    _sell(site, site.plan.orders * 2 // 3)
    _begin_incarnation(site, ended)
    site.recover()
    _sell(site, site.plan.orders)


def _sell(site: Site, orders: int) -> None:
    """Return as soon as the shop has this many orders, while the last ones are still in progress."""
    while (missing := orders - len(site.judge.read().rows)) > 0:
        site.recover(site.customers.orders[max(1, len(site.customers.orders) - WINDOW)].placed_at, quiet=False)
        site.customers.limit = len(site.customers.orders) + min(missing, WINDOW)
        site.processes.wait_until(lambda: len(site.customers.orders) >= site.customers.limit, "more orders")


def _ended_charges(site: Site) -> set[int]:
    return {ticket for ticket, row in site.judge.read().rows.items() if row.charge in FINAL}


def _back_up(site: Site) -> None:
    site.note(f"backup after {len(site.customers.orders)} orders")
    (site.folder / "backup").unlink(missing_ok=True)
    site.form.fencepost("snapshot", "save", "backup")


def _begin_incarnation(site: Site, ended_before_backup: set[int], *, recover: bool = False) -> None:
    """Destroy the data directories and restore the backup, or else recover a single node's, as docs/backup.md says."""
    site.note(f"{'recovery' if recover else 'restore'} after {len(site.customers.orders)} orders")
    site.processes.stop(*site.form.node_hosts, kill=True)
    tickets = set(site.customers.orders) - ended_before_backup
    site.judge.exempt(Exemption.ENDED_AGAIN, (Work("charged", ticket) for ticket in tickets))
    for node in site.form.nodes:
        if recover:
            site.form.fencepost("cluster", "recover", "--unsafe", "--data-dir", node, "--yes")
        else:
            shutil.rmtree(site.folder / node)
            site.form.fencepost("snapshot", "restore", "backup", node, "--node", node)
    if site.keeps_rows:
        site.form.start(*site.form.node_hosts)
    else:
        _start_and_resubmit(site, tickets)


def _start_and_resubmit(site: Site, tickets: set[int]) -> None:
    """Without kept rows, the operator works out from the shop's tables what the backup lacks."""
    site.operator.has_restored = True
    site.processes.supervise(LOOK_EVERY_S)  # The workers finish their calls.
    lost = []
    for work in sorted(site.judge.read().unfinished()):
        if work.effect == "mail" and site.providers.has_applied(work):
            site.database.execute("DELETE FROM fencepost_outbox WHERE operation_id = :id", id=str(work))
            site.database.execute("UPDATE orders SET mail = 'succeeded' WHERE ticket = :ticket", ticket=work.ticket)
        elif work.effect != "renew":
            lost.append(work)
    site.judge.exempt(
        Exemption.RESUBMITTED, [*lost, *(Work("charged", w.ticket) for w in lost if w.effect == "charge")]
    )
    site.form.start(*site.form.node_hosts)
    with site.customers.turn:
        orders = site.customers.orders
        cancelled = [Work("charge", ticket) for ticket in tickets if orders[ticket].cancel_requested]
        site.judge.exempt(Exemption.CANCELLATION_FORGOTTEN, cancelled)
        for work in sorted({*lost, *cancelled}):
            commands = [work.effect] * (work in lost) + ["cancel"] * (work in cancelled)
            site.processes.wait_until(partial(site.customers.submit, orders[work.ticket], *commands), str(work))
    site.schedule_renewal()


# -- a restore of the application's database ----------------------------------------------------------


def restore_database(site: Site) -> None:
    """docs/backup.md, "Restore the application's database". The next orders get the row ids of the lost ones."""
    _move_on_from(site, site.database.back_up)
    with site.customers.turn:
        # The shop's bookings name their orders by row id, so none may be pending when those ids are used again.
        site.recover(quiet=False)
        site.processes.stop(*site.processes.programs)
        evidence = site.judge.read()
        tickets, applied, unfinished = set(evidence.rows), dict(evidence.applied), evidence.unfinished()
        site.database.restore()
        site.judge.read()
        lost = {Work(effect, ticket) for ticket in tickets - set(evidence.rows) for effect in HANDLERS}
        lost |= applied.keys() - dict(evidence.applied).keys()
        lost |= evidence.unfinished().keys() - unfinished.keys()
        site.judge.exempt(Exemption.LOST_WITH_DATABASE, lost)
        site.form.start(*site.processes.programs)
        burst(site)
    site.schedule_renewal()  # Its row may have been lost before the nodes took it.
    if site.await_alarm(2):
        site.note("operator: skip the ids of the lost orders")
        site.database.skip_order_ids(len(tickets))
        site.operator.has_restored = True
