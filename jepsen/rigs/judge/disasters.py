"""Events in which the log goes back in time or is overtaken by a copy, and the printed way out of each."""

import math
import re
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from ....server.config.cluster_files import client_address
from .dangers import Backup, Dangers, unmet
from .forms import Cluster
from .incidents import burst
from .processes import Stuck
from .restoring import back_up, begin_incarnation, stop_for_good
from .rules import FINAL, Violation
from .site import Site

WINDOW = 150
"""How many orders a rush may be ahead of their charges."""
BACKUP_AGE_S = 15.0
"""In a series of restores, the customers order for this long after each backup."""
DUE_IN_S = 10.0
"""In a series of restores, some charges are scheduled this far ahead just before each backup."""


def move_on_from[Copy](site: Site, copy: Callable[[], Copy]) -> Copy:
    """Take a copy, and then place, cancel and execute more work, so that the copy is outdated in each of these ways."""
    withdrawn = site.customers.place(in_s=12)
    site.customers.place(in_s=3)
    site.processes.supervise(0.5)
    burst(site)
    made = copy()
    site.customers.cancel(withdrawn)
    site.customers.place(in_s=12)
    burst(site)
    site.processes.supervise(4)
    _refund_latest(site)
    return made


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
    backup = _start_on_wrong_volumes(site, nodes, hosts, older=older)
    alarm = site.await_alarm(8)
    if isinstance(form, Cluster) and len(nodes) == 1:
        form.replace(*nodes)
    elif alarm and site.random.random() < 0.5:
        site.note("the right volumes are gone")
        begin_incarnation(site, backup)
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


def _start_on_wrong_volumes(site: Site, nodes: list[str], hosts: list[str], *, older: bool) -> Backup:
    """Start the nodes on empty directories or, with ``older``, on copies that were taken just after the backup."""
    folder = site.folder

    def copy() -> Backup:
        backup = back_up(site)
        if older:
            site.processes.signal(signal.SIGSTOP, *site.form.node_hosts)
            site.processes.supervise(0.2)
            for node in nodes:
                shutil.copytree(folder / node, folder / f"{node}.older")
            site.processes.signal(signal.SIGCONT, *site.form.node_hosts)
        return backup

    backup = move_on_from(site, copy)
    site.note(f"it hits {', '.join(nodes)}")
    stop_for_good(site, *hosts)
    for node in nodes:
        shutil.rmtree(folder / f"{node}.right", ignore_errors=True)
        (folder / node).rename(folder / f"{node}.right")
        if older:
            (folder / f"{node}.older").rename(folder / node)
    site.form.start(*hosts, may_refuse=True)
    site.customers.place()
    return backup


def _accept(site: Site, backup: Backup, *, empty: bool = False) -> None:
    """Try ``cluster accept``. If it refuses, or ``Node.single`` refuses to start, do what the refusal says."""
    if "NO_LEADER" in site.await_alarm(8) and empty:
        # Nodes that once joined the cluster do not found it again, so there is nothing to accept.
        begin_incarnation(site, backup)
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
        begin_incarnation(site, backup, *incarnation)
    elif recover:
        begin_incarnation(site, Backup() if empty else backup, *incarnation, survivor=Path(recover[1]).name)
    else:
        raise Violation(2, f"the refusal prints no way out: {refusal}")


# -- a restore drill ----------------------------------------------------------------------------------


def restore_drill(site: Site) -> None:
    """A backup is tried out beside the live cluster, by mistake with the live database, and is then thrown away.

    The copy must do no harm, even if somebody tries to release it.
    """
    move_on_from(site, partial(back_up, site))
    with _running_copy(site) as on_copy:
        done = site.processes.run(*on_copy, "cluster", "release", check=False)
        if "another cluster is at work" not in done.stderr:
            raise Violation(1, f"the release of a copy does not notice the live cluster: {done.stdout}{done.stderr}")


@contextmanager
def _running_copy(site: Site) -> Iterator[list[str]]:
    """Restore and start a copy of the cluster. Yields the start of a ``fencepost`` command line that addresses it."""
    form, address = site.form, site.form.address("drill")
    on_copy = ["fencepost", "--endpoints", client_address(address), "--timeout=60s"]
    site.note("a copy is restored")
    form.define_drill()
    form.fencepost("snapshot", "restore", "backup", "drill/n1", "--node=n1", f"--nodes=n1={address}", *site.hold_option)
    form.start("drill")
    site.processes.run(*on_copy, "wait", "--for=ready")
    burst(site)
    yield on_copy
    stop_for_good(site, "drill")
    del site.processes.programs["drill"]
    shutil.rmtree(site.folder / "drill")


# -- a restore of the nodes ---------------------------------------------------------------------------


def restore_nodes(site: Site) -> None:
    backup = move_on_from(site, partial(back_up, site))
    burst(site)
    begin_incarnation(site, backup)


def restores(site: Site) -> None:
    """Lose all data directories under load, again and again, and restore a backup that is well behind."""
    series: list[Dangers] = []
    for _ in range(site.plan.restores):
        backup, decisions = _back_up_under_load(site), site.operator.decisions
        site.customers.limit = len(site.customers.orders) + 2 / site.load.pause_s
        rows = [row for ticket, row in site.judge.read().rows.items() if ticket not in backup.taken]
        lost_at = time.time()
        works_at = begin_incarnation(site, backup)
        site.recover()
        series.append(Dangers.of(backup, site.judge.evidence, lost_at, works_at))
        site.report(
            f"{len(rows)} orders since the backup, {sum(row.charge in FINAL for row in rows)} reported back; "
            f"{series[-1]}; {site.operator.decisions - decisions} decisions"
        )
    if missing := unmet(series):
        raise Stuck(f"the series proves nothing, because no restore has met {' or '.join(missing)}")


def _back_up_under_load(site: Site) -> Backup:
    """Return once the backup is old, and some of its scheduled charges are cancelled, and others paid and refunded."""
    customers = site.customers
    customers.limit = math.inf
    site.processes.supervise(2)
    scheduled = [customers.place(in_s=DUE_IN_S) for _ in range(6)]
    site.processes.supervise(1)
    backup = back_up(site)
    for order in scheduled[:3]:
        customers.cancel(order)
    site.processes.supervise(BACKUP_AGE_S + site.random.random())
    for order in scheduled[4:]:
        customers.refund(order)
    _refund_latest(site)
    return backup


def total_loss(site: Site) -> None:
    """A backup after a third of the plan's orders, and the loss of every node's disk after two thirds."""
    _sell(site, site.plan.orders // 3)
    backup = back_up(site)
    _sell(site, site.plan.orders * 2 // 3)
    begin_incarnation(site, backup)
    site.recover()
    _sell(site, site.plan.orders)


def _sell(site: Site, orders: int) -> None:
    """Return as soon as the shop has this many orders, while the last ones are still in progress."""
    while (missing := orders - len(site.judge.read().rows)) > 0:
        site.recover(site.customers.orders[max(1, len(site.customers.orders) - WINDOW)].placed_at, quiet=False)
        site.customers.limit = len(site.customers.orders) + min(missing, WINDOW)
        site.processes.wait_until(lambda: len(site.customers.orders) >= site.customers.limit, "more orders")
