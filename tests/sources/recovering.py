"""A shop on one simulated node, whose log and database go back in time, and an operator who does what is printed."""

import re
from collections import Counter
from contextlib import contextmanager

from fencepost.base.units import MILLISECOND, SECOND
from fencepost.jepsen.proof.releasing import Releaser
from fencepost.jepsen.sim.node import DATA_DIRECTORY, peer_address
from fencepost.jepsen.sim.resource import ResourceSpec
from fencepost.jepsen.sim.settings import DiskSettings, ResourceSettings
from fencepost.jepsen.sim.world import World
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.codec import Command
from fencepost.outbox.state.follow_ups import follow_ups_of
from fencepost.outbox.state.invariants import check
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.outbox.state.on_end import OnEnd
from fencepost.raft.core.options import Options
from fencepost.storage.backup.forced_recovery import force_recovery, recovered_configuration
from fencepost.testing.virtual.clock import SimClock

FEW_TICKS = Options(heartbeat_interval=330 * MILLISECOND)
"""The node has no followers, and its idle ticks would take much of a test's time."""
STEADY = ResourceSettings(tail=0)
RESOURCES = (
    ResourceSpec("db", effects=("credit", "relay", "report"), queryable=True, settings=STEADY),
    ResourceSpec("cards", guarantee=Guarantee.KEYED, settings=STEADY),
    ResourceSpec("mail", effects=("credit", "report"), guarantee=Guarantee.NAKED, settings=STEADY),
)


class SimShop(World):
    """The source and the resource ``db`` are one database. A follow-up at ``db`` settles each command of ``cards``."""

    def __init__(self, **options):
        on_end = {("cards", "credit"): OnEnd("db", "credit")}
        disk = DiskSettings(tail=0)
        super().__init__(1, 1, options=FEW_TICKS, resources=RESOURCES, disk=disk, on_end=on_end, source=True, **options)
        self.host, self.operator = self.hosts["n1"], self.client()
        self.rows = {}
        """The commands of the transactions that the database has, by id."""
        self.crash_after = 0
        """The node is killed after this many more durable steps of the source or of the log's records."""

    def order(self, name, resource="db", *, lane="ada", in_s=0):
        due_ns = in_s and SimClock(self.agenda).time_ns() + in_s * SECOND
        self.rows[name] = Command(name, resource, "credit", lane, b"{}", due_ns)
        self.database.insert(self.rows[name])

    def refused(self):
        rows = self.database.connection.execute("SELECT operation_id, error FROM fencepost_outbox WHERE error > ''")
        return {name: error.partition(":")[0] for name, error in rows}

    def executions(self):
        return Counter(name for each in self.resources.values() for _, name in each.store.effects)

    def settlements(self, name):
        machine = self.node("n1").machine
        return sum(self.executions()[each.operation_id] for _, each in follow_ups_of(machine, machine.commands[name]))

    def work(self, seconds=2):
        if not self.up():
            self.start("n1")
            seconds += 2
        end_ns = self.now_ns + round(seconds * SECOND)
        while self.crash_after and self._run(end_ns - self.now_ns, lambda was=self._durable(): self._durable() != was):  # noqa: B008 - once for each step
            self.crash_after -= 1
            if not self.crash_after:
                self.cut_power("n1", torn=False)
                self.work(seconds)
                return
        self.run_for(end_ns - self.now_ns)

    def _durable(self):
        node = self.host.node
        log = node and node.effects.acting and (node.applier.cluster.counterparts, dict(node.machine.losses.by_number))
        return self.database.connection.total_changes, log

    def save_log(self):
        return self.host.disk.after_kill(), self.incarnation

    def put_log(self, saved):
        self.kill("n1")
        self.host.disk.restore(saved[0])
        self.incarnation = saved[1]

    def recover(self, incarnation):
        self.kill("n1")
        self.incarnation, alone = incarnation, recovered_configuration("n1", {"n1": peer_address("n1")}, ())
        force_recovery(
            DATA_DIRECTORY,
            lambda _: alone,
            incarnation=incarnation,
            disk=self.host.disk,
            entropy=self.host.chance.randbytes,
        )
        self.releaser = Releaser(self)

    def save_database(self):
        return self.database.backup(), self.resources["db"].backup(), dict(self.rows)

    def put_database(self, saved):
        self.database.restore(saved[0])
        self.database.server += 1
        self.resources["db"].restore(saved[1])
        self.rows = dict(saved[2])

    def call(self, method, **parameters):
        job = self.operator.call(method, once=True, **parameters)
        self.work(1)
        return job

    def findings(self):
        self.run_until(lambda: (node := self.leader()) and node.effects.acting)
        return [each for each in self.leader().health.findings() if each.severity != "notice"]

    def losses(self, **filters):
        found, after = [], None
        while after != 0:
            page = self.call("cluster.losses", after=after, **filters).value
            found, after = found + page["commands"], page["next_after"]
        return sorted((each["lost"], f"after {each['follows']}" if each["follows"] else each["id"]) for each in found)

    def follow(self, finding, *, cancel):
        """Do what the remedy says, apart from putting the latest data back."""
        remedy = finding.remedy
        if (finding.subject, finding.cause) == ("cluster", "held"):  # The release was refused.
            remedy = [each.final for each in self.releaser.jobs if each.final][-1].error.next_step
        if recovery := re.search(rf"cluster recover --unsafe --data-dir {DATA_DIRECTORY} --incarnation (\d+)", remedy):
            self.recover(int(recovery[1]))
        elif f"cluster redo {finding.name}" in remedy:
            if self.call("cluster.redo", resource=finding.name).done:
                self.call("cluster.accept", name=finding.name)
        elif f"cluster accept {finding.name}" in remedy:
            for name, command in self.rows.items() if "again under that id" in remedy else ():
                if name not in self.node("n1").machine.commands:
                    self.database.insert(command)
            options = {"cancel": cancel and "--cancel" in remedy, "take_new_rows": "--take-new-rows" in remedy}
            self.call("cluster.accept", name=finding.name, apart="--apart" in remedy, **options)
        elif "give this row a new id" in finding.message:
            name = re.search(r"operation id '(.*?)'", finding.message)[1]
            self.database.rename(name, f"{name}b")
            self.rows[f"{name}b"] = self.rows.pop(name)._replace(operation_id=f"{name}b")
        else:
            return False
        return True

    def repair(self, *, cancel):
        for _ in range(40):
            self.work()
            if not (found := self.findings()):
                commands = self.node("n1").machine.commands
                for name in [each for each in self.rows if f"{each}~reused-2" in commands]:
                    self.rows[new] = self.rows.pop(name)._replace(operation_id=(new := f"{name}~reused-2"))
                return
            any(self.follow(each, cancel=cancel) for each in found)
        raise AssertionError(f"the remedies do not end {found}")


@contextmanager
def working_shop(**options):
    with SimShop(**options) as shop:
        shop.order("first")
        shop.work()
        yield shop
        check(machine := shop.node("n1").machine)
        (copy := OutboxMachine()).restore(machine.snapshot())
        assert (copy.state_hash(), copy.losses.open) == (machine.state_hash(), machine.losses.open)


def causes(shop):
    return sorted((each.name, each.cause) for each in shop.findings())


def state(shop, name):
    return shop.node("n1").machine.commands[name].state


def sql(shop, statement):
    with shop.database.connection as connection:
        connection.execute(statement)


def lose(shop, *names, **options):
    saved = shop.save_database()
    for name in names:
        shop.order(name, **options)
    shop.work()
    shop.put_database(saved)
    shop.work()
