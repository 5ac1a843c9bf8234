"""Events that lose no data. Each returns once its cause has been repaired."""

import json
import signal

from ....client.sync import SyncClient
from .databases import Postgres
from .forms import Cluster
from .providers import BUSY, FAILS_AFTER, FAILS_BEFORE, Trouble
from .rules import Exemption, Violation, Work
from .site import Site

HANDLERS = ("charge", "mail", "book", "charged")


def leader(site: Site) -> str:
    """The process that runs the leader."""
    with SyncClient(site.form.endpoints(), timeout_s=60) as client:
        return site.processes.name_of(client.status().pid) or site.form.node_hosts[0]


def burst(site: Site) -> None:
    """Fill one customer's lanes, so that even a quiet shop has work in progress."""
    for _ in range(3):
        site.customers.place()


def release(site: Site) -> None:
    decisions = site.operator.decisions
    for name in list(site.processes.programs) if site.random.random() < 0.5 else site.form.handler_hosts:
        burst(site)
        site.form.restart(name)
    site.recover()
    if site.operator.decisions > decisions:
        raise Violation(3, "an orderly release has left commands to the operator")


def bad_release(site: Site) -> None:
    broken = site.processes.environment["BROKEN"] = site.random.choice([*HANDLERS, "renew"])
    site.note(f"{broken} is broken")
    site.form.restart(*site.form.handler_hosts)
    site.customers.place()
    site.await_alarm(site.load.period_s + 1)
    del site.processes.environment["BROKEN"]
    site.form.restart(*site.form.handler_hosts)


def outage(site: Site, customer: str | None = None) -> None:
    """A provider fails. Meanwhile a customer gives up, and a process may be killed."""
    effect, status = (
        site.random.choice(["charge", "charge", "mail"]),
        site.random.choice([BUSY, FAILS_BEFORE, FAILS_AFTER]),
    )
    site.providers.trouble = Trouble(effect, status, customer)
    site.note(str(site.providers.trouble))
    order = site.customers.place()
    burst(site)
    site.processes.supervise(2)
    site.customers.cancel(order)
    if site.random.random() < 0.3:
        kill(site)
    site.await_alarm(2)
    site.providers.trouble = None


def failing_customer(site: Site) -> None:
    outage(site, site.customers.names[0])


def database_crash(site: Site) -> None:
    assert isinstance(site.database, Postgres)
    burst(site)
    site.database.server.end()
    site.processes.supervise(site.random.uniform(0, 5))
    site.database.server.start_blocking()


def _victims(site: Site) -> list[str]:
    first, host = leader(site), site.random.choice(site.form.handler_hosts)
    chosen = sorted(site.random.choice([{first}, {host}, {first, host}, set(site.processes.programs)]))
    site.note(f"it hits {', '.join(chosen)}")
    burst(site)
    site.processes.supervise(site.random.uniform(0, 0.2))
    return chosen


def kill(site: Site) -> None:
    victims = _victims(site)
    site.processes.stop(*victims, kill=True)
    site.form.start(*victims)


def freeze(site: Site) -> None:
    victims = _victims(site)
    site.processes.signal(signal.SIGSTOP, *victims)
    # A frozen process may hold a lock on SQLite, so the judge does not read now.
    site.processes.supervise(site.random.uniform(3, 12))
    site.processes.signal(signal.SIGCONT, *victims)


def _bug(site: Site, what: str) -> None:
    """One handler misbehaves for one order, until somebody is told."""
    with site.customers.turn:
        work = Work(site.random.choice(HANDLERS), len(site.customers.orders) + 1)
        site.note(f"{work} {what}")
        (site.folder / "bug.new").write_text(json.dumps({str(work): what}))
        bug = (site.folder / "bug.new").rename(site.folder / "bug.json")
        site.customers.place()
    site.customers.place()  # This one waits in the same lanes.
    site.await_alarm(site.random.uniform(2, 8))
    bug.unlink(missing_ok=True)


def handler_hangs(site: Site) -> None:
    _bug(site, "hangs")


def handler_raises(site: Site) -> None:
    _bug(site, "raises")


def handler_kills(site: Site) -> None:
    _bug(site, site.random.choice(["kills", "kills afterwards"]))


def emptied_definitions(site: Site) -> None:
    assert isinstance(site.form, Cluster)
    right = site.form.definitions.read_text()
    site.form.definitions.write_text("")
    site.processes.run(*site.form.command_line("node", "reload"), check=False)  # A refusal is fine.
    site.customers.place()
    site.await_alarm(3)
    site.form.definitions.write_text(right)
    site.form.fencepost("node", "reload")


def wrong_clock(site: Site) -> None:
    """One machine starts with its clock two hours off, and the clock is corrected while it runs.

    A single node's clock is only half a minute ahead, because the remedy is to stop the node for that long.
    """
    offset_s = site.random.choice([-7200, 7200 if isinstance(site.form, Cluster) else 30])
    names = site.form.node_hosts
    if isinstance(site.form, Cluster):
        names = [site.random.choice([*site.form.nodes, site.form.handler_hosts[0]])]
    site.note(f"the clock of {', '.join(names)} is off by {offset_s} s")
    with site.customers.turn:
        early, first = set(site.judge.read().unfinished()), len(site.customers.orders)
    (site.folder / "wrong-clock").touch()
    site.processes.clock_offsets_s = dict.fromkeys(names, offset_s)
    site.form.restart(*names)
    if names[0] in site.form.nodes:
        site.form.fencepost("cluster", "transfer-leader", names[0])
    burst(site)
    site.customers.place(in_s=3)
    site.processes.supervise(5)
    (site.folder / "wrong-clock").unlink()
    site.processes.supervise(2)
    if offset_s > 0 and not isinstance(site.form, Cluster):
        if not site.operator.wait_for_the_clock(site.judge.check(strict=False)):
            raise Violation(2, "the check does not say that cluster time is ahead of the corrected clock")
        early |= {Work("charge", ticket + 1) for ticket in range(first, len(site.customers.orders))}
        site.judge.exempt(Exemption.CLOCK_AHEAD, early)
    site.customers.place(in_s=5)
