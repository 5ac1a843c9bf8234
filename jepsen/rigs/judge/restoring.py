"""The operator's way from a backup or a surviving node to a cluster that works, as docs/backup.md describes it."""

import re
import shutil
import time
from functools import partial

from .dangers import Backup
from .forms import Cluster
from .processes import Stuck
from .rules import FINAL, UNCOPIED_S, Exemption, Violation, Work
from .site import LOOK_EVERY_S, Site


def back_up(site: Site) -> Backup:
    site.note(f"backup after {len(site.customers.orders)} orders")
    (site.folder / "backup").unlink(missing_ok=True)
    before = site.database.tables()
    site.form.fencepost("snapshot", "save", "backup")
    return Backup.between(before, time.time())


def begin_incarnation(site: Site, backup: Backup, *options: str, survivor: str = "") -> float:
    """Destroy the data directories and restore the backup, or else recover one directory and add the other nodes.

    Returns the time from which the new cluster may work.
    """
    form = site.form
    site.note(f"{'recovery' if survivor else 'restore'} after {len(site.customers.orders)} orders")
    stop_for_good(site, *form.node_hosts, kill=True)
    cancelled = excuse_restore(site, backup)
    printed = _make_directories(site, survivor, *options, *site.hold_option)
    site.processes.supervise(LOOK_EVERY_S)  # The workers finish their calls.
    lost = set() if site.keeps_rows else _find_lost_work(site)
    started_at = time.time()
    if survivor and isinstance(form, Cluster):
        form.start(survivor)
        for node in sorted(set(form.nodes) - {survivor}):
            form.add(node, like=survivor)
    else:
        form.start(*form.node_hosts)
    return _release(site, printed, started_at, lost, cancelled)


def stop_for_good(site: Site, *hosts: str, kill: bool = False) -> None:
    """Stop nodes whose log may never run again, and so cannot copy its last endings to the source."""
    since = time.time() - UNCOPIED_S
    site.processes.stop(*hosts, kill=kill)
    if site.keeps_rows:
        site.judge.exempt(Exemption.ENDING_NOT_COPIED, (work for work, at in site.providers.applied[:] if at > since))


def excuse_restore(site: Site, backup: Backup) -> set[Work]:
    """Returns the charges whose cancellations a restored cluster may have forgotten."""
    evidence, orders = site.judge.read(), site.customers.orders
    for ticket, row in evidence.rows.items():
        orders[ticket].found_unpaid |= row.charge == "cancelled"
        if site.keeps_rows:
            evidence.finished |= {work for work, state in row.reports(ticket).items() if state in FINAL}
    if site.keeps_rows:
        return set()
    tickets = set(orders) - backup.ended
    return {Work("charge", ticket) for ticket in tickets if orders[ticket].cancel_requested}


def _make_directories(site: Site, survivor: str, *options: str) -> str:
    """Returns what the last command has printed."""
    for node in set(site.form.nodes) - {survivor}:
        shutil.rmtree(site.folder / node)
    if survivor:
        return site.form.fencepost("cluster", "recover", "--unsafe", "--data-dir", survivor, "--yes", *options)
    restore = partial(site.form.fencepost, "snapshot", "restore", "backup")
    return [restore(node, "--node", node, *options) for node in site.form.nodes][-1]


def _find_lost_work(site: Site) -> set[Work]:
    """Without kept rows, the manual has the operator check the ``naked`` resource before the cluster works."""
    lost = set()
    for work in site.judge.read().unfinished():
        if work.effect == "mail" and site.providers.has_applied(work):
            site.database.execute("DELETE FROM fencepost_outbox WHERE operation_id = :id", id=str(work))
            site.database.execute("UPDATE orders SET mail = 'succeeded' WHERE ticket = :ticket", ticket=work.ticket)
        elif work.effect != "renew":
            lost.add(work)
    return lost


# -- the hold -----------------------------------------------------------------------------------------


def _release(site: Site, printed: str, started_at: float, lost: set[Work], cancelled: set[Work]) -> float:
    """Resubmit the work that the dry run reports as lost, and release the cluster with the command that it prints.

    Returns the time at which the release began.
    """
    site.note(printed)
    site.form.fencepost("wait", "--for", "ready")
    site.processes.supervise(LOOK_EVERY_S)  # If the hold is broken, this gives the cluster time to do work.
    site.judge.expect_hold(started_at)
    dry_run = _printed_command(printed, "fencepost (cluster release --dry-run)")
    preview, paid = site.operator.run(*dry_run, check=True).stdout, set[Work]()
    if "has gone further than the backup" in preview and not site.keeps_rows:
        if site.random.random() < 0.5:
            cancelled = cancelled - _cancel_by_command(site, cancelled)
        paid = _resubmit(site, lost, cancelled)
        site.schedule_renewal()
        preview = site.operator.run(*dry_run, check=True).stdout
    site.judge.expect_hold(started_at)
    released_at = time.time()
    site.operator.run(*_printed_command(preview, "then run: +fencepost (cluster release.*)"), check=True)
    _resubmit_paid(site, paid)
    return released_at


def _printed_command(printed: str, pattern: str) -> list[str]:
    if not (found := re.search(pattern, printed)):
        raise Violation(2, f"the way to the release is not printed: {printed}")
    return found[1].split()


def _cancel_by_command(site: Site, cancelled: set[Work]) -> set[Work]:
    """Repeat the cancellations of the charges that wait in the log with ``command cancel``. Returns those charges."""
    tables, repeated = site.database.tables(), set()
    for command in site.form.lines("command", "list", "--state=committed", "--limit=10000"):
        work = site.judge.work(command, tables)
        if work in cancelled and not site.providers.has_applied(work):
            site.operator.run("command", "cancel", command["id"])
            repeated.add(work)
    return repeated


# -- lost rows and cancellations ----------------------------------------------------------------------


def _resubmit(site: Site, lost: set[Work], cancelled: set[Work]) -> set[Work]:
    """Enqueue the lost work and the cancellations again. A paid charge is not cancelled.

    Returns the lost charges that were cancelled too late. Those are left out, because a cancellation that still waits
    in the table would get their rows refused.
    """
    site.note("operator: enqueue the missing rows and cancellations again")
    site.operator.expects_loss = True
    follow_ups = [Work("charged", work.ticket) for work in lost if work.effect == "charge"]
    site.judge.exempt(Exemption.RESUBMITTED, [*lost, *follow_ups])
    paid = set()
    with site.customers.turn:
        rows = site.judge.read().rows  # An earlier restore of the database may have lost some cancelled orders.
        for work in sorted(lost | {work for work in cancelled if work.ticket in rows}):
            order = site.customers.orders[work.ticket]
            is_cancelled = work.effect == "charge" and order.cancel_requested
            if is_cancelled and site.providers.has_applied(work):
                paid |= {work} & lost
                continue
            _submit(site, work, *[work.effect] * (work in lost), *["cancel"] * is_cancelled)
            if work.effect == "charge" and order.cancel_requested and not is_cancelled:
                _submit(site, work, "cancel")  # The customer's own cancellation may have come before the row.
    return paid


def _resubmit_paid(site: Site, paid: set[Work]) -> None:
    """Enqueue these charges once their cancellations have left the table, unless the cluster has them."""

    def waiting() -> set[Work]:
        tables = site.database.tables()
        return paid & {tables.work("charge", id) for _, id in tables.outbox if id.startswith("charge-")}

    site.processes.wait_until(lambda: not waiting(), "the relay of the cancellations")
    for work in sorted(paid):
        try:
            site.form.fencepost("command", "show", f"charge-{site.judge.evidence.rows[work.ticket].id}")
        except Stuck as error:
            if "NOT_FOUND" not in str(error):
                raise
            _submit(site, work, "charge")


def _submit(site: Site, work: Work, *commands: str) -> None:
    site.processes.wait_until(partial(site.customers.submit, site.customers.orders[work.ticket], *commands), str(work))
