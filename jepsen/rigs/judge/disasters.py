"""Events in which the log goes back in time or is overtaken by a copy, and the printed way out of each."""

from __future__ import annotations

import math
import re
import shutil
import signal
from collections.abc import Callable
from functools import partial
from pathlib import Path

from ....runtime.config.cluster_files import client_address
from .forms import Cluster
from .incidents import burst
from .rules import FINAL, Exemption, Violation, Work
from .site import LOOK_EVERY_S, Site

WINDOW = 150
"""How many orders a rush may be ahead of their charges."""
BACKUP_AGE_S = 15.0
"""In a series of restores, the customers order for this long after each backup."""


def move_on_from(site: Site, copy: Callable[[], None]) -> set[int]:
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
    _refund_latest(site)
    return ended


def _refund_latest(site: Site) -> None:
    """A write-back that is repeated would make these orders paid again."""
    for ticket in sorted(ticket for ticket, row in site.judge.read().rows.items() if row.paid)[-2:]:
        site.customers.refund(site.customers.orders[ticket])


# -- wrong volumes ------------------------------------------------------------------------------------


def empty_disk(site: Site) -> None:
    _repair_wrong_volumes(site, older=False)


def older_copy(site: Site) -> None:
    _repair_wrong_volumes(site, older=True)


def accept_empty_disks(site: Site) -> None:
    _accept_wrong_volumes(site, older=False)


def accept_older_copies(site: Site) -> None:
    _accept_wrong_volumes(site, older=True)


def _repair_wrong_volumes(site: Site, *, older: bool) -> None:
    """One node of three is replaced. If all nodes are hit, they get their volumes back or a backup is restored."""
    form, folder = site.form, site.folder
    nodes, hosts = form.nodes, form.node_hosts
    if isinstance(form, Cluster) and site.random.random() < 0.4:
        nodes = hosts = [site.random.choice(nodes)]
    ended = _start_on_wrong_volumes(site, nodes, hosts, older=older)
    alarm = site.await_alarm(8)
    if isinstance(form, Cluster) and len(nodes) == 1:
        form.replace(*nodes)
    elif alarm and site.random.random() < 0.5:
        site.note("the right volumes are gone")
        _begin_incarnation(site, ended)
    elif alarm:
        site.note("operator: mount the right volumes")
        site.processes.stop(*hosts)
        for node in nodes:
            shutil.rmtree(folder / node, ignore_errors=True)
            (folder / f"{node}.right").rename(folder / node)
        form.start(*hosts)


def _accept_wrong_volumes(site: Site, *, older: bool) -> None:
    """The right volumes of all nodes are gone for good."""
    _accept(site, _start_on_wrong_volumes(site, site.form.nodes, site.form.node_hosts, older=older), empty=not older)


def _start_on_wrong_volumes(site: Site, nodes: list[str], hosts: list[str], *, older: bool) -> set[int]:
    """Returns the orders whose charges ended before the backup and the older copies were taken."""
    folder = site.folder

    def copy() -> None:
        _back_up(site)
        if older:
            site.processes.signal(signal.SIGSTOP, *site.form.node_hosts)
            site.processes.supervise(0.2)
            for node in nodes:
                shutil.copytree(folder / node, folder / f"{node}.older")
            site.processes.signal(signal.SIGCONT, *site.form.node_hosts)

    ended = move_on_from(site, copy)
    site.note(f"it hits {', '.join(nodes)}")
    site.processes.stop(*hosts)
    for node in nodes:
        shutil.rmtree(folder / f"{node}.right", ignore_errors=True)
        (folder / node).rename(folder / f"{node}.right")
        if older:
            (folder / f"{node}.older").rename(folder / node)
    site.form.start(*hosts, may_refuse=True)
    site.customers.place()
    return ended


def _accept(site: Site, ended: set[int], *, empty: bool = False) -> None:
    """Try ``cluster accept``. If it refuses, or ``Node.single`` refuses to start, do what the refusal says."""
    if "NO_LEADER" in site.await_alarm(8) and empty:
        # Nodes that once joined the cluster do not found it again, so there is nothing to accept.
        _begin_incarnation(site, ended)
        return
    if refusing := site.processes.restarted.intersection(site.form.node_hosts):
        refusal = (site.folder / f"{min(refusing)}.log").read_text().rpartition("fencepost.base.errors")[2]
        site.note(refusal)
    else:
        site.processes.wait_until(lambda: "disagreement" in site.judge.causes(), "a finding")
        done = site.operator.run("cluster", "accept")
        if not done.returncode:
            return
        refusal = done.stderr
    incarnation = [f"--incarnation={number}" for number in re.findall(r"--incarnation (\d+)", refusal)[:1]]
    restore = re.search("restore a backup|snapshot restore", refusal)
    recover = re.search(r"fencepost cluster recover --unsafe --data-dir (\S+)", refusal)
    if restore and (not recover or site.random.random() < 0.5):
        _begin_incarnation(site, ended, *incarnation)
    elif recover:
        _begin_incarnation(site, set() if empty else ended, *incarnation, survivor=Path(recover[1]).name)
    else:
        raise Violation(2, f"the refusal prints no way out: {refusal}")


# -- a restore drill ----------------------------------------------------------------------------------


def restore_drill(site: Site) -> None:
    """A backup is tried out beside the live cluster, by mistake with the live database, and is then thrown away."""
    form, address = site.form, site.form.address("drill")
    ended = move_on_from(site, partial(_back_up, site))
    form.define_drill()
    form.fencepost("snapshot", "restore", "backup", "drill/n1", "--node=n1", f"--nodes=n1={address}")
    form.start("drill")
    site.processes.run("fencepost", "--endpoints", client_address(address), "--timeout=60s", "wait", "--for=ready")
    burst(site)
    site.processes.supervise(2)
    site.processes.stop("drill")
    del site.processes.programs["drill"]
    shutil.rmtree(site.folder / "drill")
    _excuse_restore(site, ended)
    for ticket, row in site.judge.read().rows.items():
        reports = row.reports(ticket)
        site.judge.exempt(Exemption.REPORTED_BY_DRILL, (work for work in reports if reports[work] == "in-doubt"))
    burst(site)
    _accept(site, ended)


# -- a restore of the nodes ---------------------------------------------------------------------------


def restore_nodes(site: Site) -> None:
    ended = move_on_from(site, partial(_back_up, site))
    burst(site)
    _begin_incarnation(site, ended)


def restores(site: Site) -> None:
    """Lose all data directories under load, again and again, and restore a backup that is well behind."""
    for _ in range(site.plan.restores):
        ended, first, decisions = _ended_charges(site), len(site.customers.orders), site.operator.decisions
        _back_up(site)
        site.customers.limit = math.inf
        site.processes.supervise(BACKUP_AGE_S + site.random.random())
        _refund_latest(site)
        site.customers.limit = len(site.customers.orders) + 2 / site.load.pause_s
        rows = [row for ticket, row in site.judge.read().rows.items() if ticket > first]
        _begin_incarnation(site, ended)
        site.recover()
        site.report(
            f"{len(rows)} orders since the backup, {sum(row.charge in FINAL for row in rows)} reported back and "
            f"{sum(row.refunded for row in rows)} refunded; {site.operator.decisions - decisions} decisions"
        )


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


def _begin_incarnation(site: Site, ended_before_backup: set[int], *options: str, survivor: str = "") -> None:
    """Destroy the data directories and restore the backup, or else recover one directory and add the other nodes."""
    form = site.form
    site.note(f"{'recovery' if survivor else 'restore'} after {len(site.customers.orders)} orders")
    site.processes.stop(*form.node_hosts, kill=True)
    cancelled = _excuse_restore(site, ended_before_backup)
    for node in form.nodes:
        if node == survivor:
            form.fencepost("cluster", "recover", "--unsafe", "--data-dir", node, "--yes", *options)
        else:
            shutil.rmtree(site.folder / node)
        if not survivor:
            form.fencepost("snapshot", "restore", "backup", node, "--node", node, *options)
    lost = [] if site.keeps_rows else _find_lost_work(site)
    if survivor and isinstance(form, Cluster):
        form.start(survivor)
        for node in sorted(set(form.nodes) - {survivor}):
            form.add(node, like=survivor)
    else:
        form.start(*form.node_hosts)
    if not site.keeps_rows:
        _resubmit_if_told(site, lost, cancelled)


def _excuse_restore(site: Site, ended_before_backup: set[int]) -> list[Work]:
    """Returns the charges whose cancellations a restored cluster may have forgotten."""
    if site.keeps_rows:
        evidence = site.judge.read()
        for ticket, row in evidence.rows.items():
            evidence.finished |= {work for work, state in row.reports(ticket).items() if state in FINAL}
        return []
    orders = site.customers.orders
    tickets = set(orders) - ended_before_backup
    cancelled = [Work("charge", ticket) for ticket in tickets if orders[ticket].cancel_requested]
    site.judge.exempt(Exemption.ENDED_AGAIN, (Work(each, ticket) for ticket in tickets for each in ("charged", "ship")))
    site.judge.exempt(Exemption.CANCELLATION_FORGOTTEN, cancelled)
    return cancelled


def _find_lost_work(site: Site) -> list[Work]:
    """Without kept rows, the manual has the operator check the ``naked`` resource before the nodes start."""
    site.processes.supervise(LOOK_EVERY_S)  # The workers finish their calls.
    lost = []
    for work in sorted(site.judge.read().unfinished()):
        if work.effect == "mail" and site.providers.has_applied(work):
            site.database.execute("DELETE FROM fencepost_outbox WHERE operation_id = :id", id=str(work))
            site.database.execute("UPDATE orders SET mail = 'succeeded' WHERE ticket = :ticket", ticket=work.ticket)
        elif work.effect != "renew":
            lost.append(work)
    return lost


def _resubmit_if_told(site: Site, lost: list[Work], cancelled: list[Work]) -> None:
    site.processes.wait_until(site.judge.has_compared, "the comparison with the source")
    alarm, orders = site.judge.check(strict=False), site.customers.orders
    if "again under that id" not in alarm:
        return
    site.note("operator: enqueue the missing rows again")
    site.operator.expects_loss = True
    follow_ups = [Work("charged", work.ticket) for work in lost if work.effect == "charge"]
    site.judge.exempt(Exemption.RESUBMITTED, [*lost, *follow_ups])
    with site.customers.turn:
        rows = site.judge.read().rows  # An earlier restore of the database may have lost some cancelled orders.
        cancelled = [work for work in cancelled if work.ticket in rows]
        # A cancellation that has arrived since the restore has found no command.
        cancelled += [work for work in lost if work.effect == "charge" and orders[work.ticket].cancel_requested]
        if "except of work that has taken effect" in alarm:
            cancelled = [work for work in cancelled if not site.providers.has_applied(work)]
        for work in sorted({*lost, *cancelled}):
            commands = [work.effect] * (work in lost) + ["cancel"] * (work in cancelled)
            site.processes.wait_until(partial(site.customers.submit, orders[work.ticket], *commands), str(work))
    if "recurring work" in alarm:
        site.schedule_renewal()
