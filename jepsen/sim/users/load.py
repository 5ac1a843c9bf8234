"""A closed-loop workload: each client pauses, runs one random job to its end, and repeats."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from ....base.units import SECOND
from ....outbox.dispatch.policy import OnDead
from ....outbox.requests import Wait
from ....outbox.resource import Guarantee
from ..registers import append, cas, write
from ..streams import stream
from .clients import Client
from .decisions import Decisions
from .jobs import Job
lazy from ..world import World

KEYS = 2
"""The number of registers, and of lists."""
WAIT_COMMITTED = 0.2
"""The share of commands whose client waits only for the commit."""


class LoadSettings(NamedTuple):
    clients: int = 2
    think_ns: int = 4 * SECOND
    """The mean pause between jobs, uniformly distributed."""
    proposals: float = 0.2
    """The share of jobs that are writes, compare-and-sets or appends."""
    reads: float = 0.1
    """The share of jobs that are reads. The rest are commands."""
    consistencies: Sequence[str] = ("linearizable",)
    """The consistency levels from which each read picks at random."""
    lanes: int = 3
    """Lanes per resource. A command is equally likely to get any one of these lanes or no lane."""
    timed: float = 0.0
    """The share of commands with a not-before time or a deadline."""
    decides: bool = False
    """Whether an operator cancels, redrives and resolves commands."""


class Load:
    def __init__(self, world: World, settings: LoadSettings | None = None) -> None:
        self.world = world
        self.settings = settings or LoadSettings()
        self.clients = [Client(world, f"client{number}") for number in range(1, self.settings.clients + 1)]
        self.jobs: list[Job] = []
        self._choices = {client.name: stream(world.seed, f"wishes of {client.name}").random for client in self.clients}
        """One random stream per client, so that a client's jobs depend neither on earlier outcomes nor on other
        clients.
        """
        self._times = {client.name: stream(world.seed, f"times of {client.name}").random for client in self.clients}
        self.decisions = Decisions(world) if self.settings.decides else None
        self._counts = dict.fromkeys(self._choices, 0)
        self._epoch = 0
        """Incremented by start and stop to cancel pending timers."""

    def start(self) -> None:
        self._epoch += 1
        for client in self.clients:
            self._think(client, self._epoch)
        if self.decisions is not None:
            self.world.later(self.decisions.pause_ns(), self._decide, self.decisions, self._epoch)

    def stop(self) -> None:
        """Start no new jobs, but let the running jobs finish."""
        self._epoch += 1

    def abandon(self) -> None:
        """Stop, and give up the running jobs."""
        self.stop()
        for client in self.clients:
            client.abandon()
        if self.decisions is not None:
            self.decisions.client.abandon()

    @property
    def at_rest(self) -> bool:
        decided = self.decisions is None or self.decisions.client.job is None
        return decided and all(client.job is None for client in self.clients)

    def _decide(self, decisions: Decisions, epoch: int) -> None:
        if epoch == self._epoch:
            decisions.act()
            self.world.later(decisions.pause_ns(), self._decide, decisions, epoch)

    def _think(self, client: Client, epoch: int) -> None:
        pause_ns = int(2 * self.settings.think_ns * self._choices[client.name]())
        self.world.outside.call_after_ns(pause_ns, self._next_job, client, epoch)

    def _next_job(self, client: Client, epoch: int) -> None:
        if epoch != self._epoch:
            return
        if client.job is not None:
            self._think(client, epoch)
            return
        world, settings = self.world, self.settings
        random = self._choices[client.name]
        self._counts[client.name] += 1
        name = f"{client.name}-{self._counts[client.name]}"
        drawn = random()
        if drawn < settings.proposals:
            job = client.propose(name, self._proposal(client))
        elif drawn < settings.proposals + settings.reads:
            consistency = settings.consistencies[int(random() * len(settings.consistencies))]
            at = world.names[int(random() * len(world.names))] if random() < 0.5 else ""
            job = client.read(self._key("rl"[int(random() * 2)], random), consistency=consistency, at=at, name=name)
        else:
            job = self._command(client, name)
        self.jobs.append(job)
        job.then = partial(self._think, client, epoch)

    def _key(self, letter: str, random: Callable[[], float]) -> str:
        return f"{letter}{int(random() * KEYS)}"

    def _proposal(self, client: Client) -> bytes:
        """A write, append or cas. Values are unique, which makes stale reads detectable."""
        random = self._choices[client.name]
        value = self._number(client, self._counts[client.name])
        drawn = random()
        if drawn < 0.4:
            return append(self._key("l", random), value)
        if drawn < 0.8:
            return write(self._key("r", random), value)
        other = self.clients[int(random() * len(self.clients))]
        expected = self._number(other, int(random() * (self._counts[other.name] + 1)))
        return cas(self._key("r", random), expected, value)

    def _times_of(self, client: Client) -> tuple[int, int]:
        """A not-before time and a deadline in the leader's cluster time; 0 for none."""
        leader, random = self.world.leader(), self._times[client.name]
        if not self.settings.timed or random() >= self.settings.timed or leader is None:
            return 0, 0
        now_ns, drawn = leader.loop.cluster_time_ns(), random()
        later_ns = now_ns + int(4 * SECOND * random())
        return (later_ns, 0) if drawn < 0.6 else (0, later_ns + 1)

    def _number(self, client: Client, count: int) -> int:
        return count * len(self.clients) + self.clients.index(client)

    def _command(self, client: Client, name: str) -> Job:
        world, settings = self.world, self.settings
        random = self._choices[client.name]
        resources = list(world.resources)
        resource = resources[int(random() * len(resources))]
        lane = int(random() * (settings.lanes + 1))
        # A command in doubt blocks its lane, and a dead letter can too. A client that waited for completion in a
        # blocked lane would hang, so in lanes that can block, clients wait only for the commit. At a fenced resource,
        # only a deadline or a cancellation can leave a command in doubt. Only the last lane of such a resource gets
        # deadlines, and the operator resolves cancelled commands after healing.
        spec = world.resources[resource].spec
        blocks = spec.guarantee is not Guarantee.FENCED or spec.dispatch.on_dead is OnDead.BLOCK
        blocks = blocks or lane == settings.lanes
        may_block = bool(lane) and blocks
        not_before_ns, deadline_ns = self._times_of(client)
        deadline_ns = deadline_ns if blocks or not lane else 0
        return client.submit(
            name,
            not_before_ns=not_before_ns,
            deadline_ns=deadline_ns,
            resource=resource,
            lane=f"lane{lane}" if lane else "",
            payload=b'{"amount":%d}' % self._counts[client.name],
            wait=Wait.COMMITTED if may_block or random() < WAIT_COMMITTED else Wait.DONE,
        )
