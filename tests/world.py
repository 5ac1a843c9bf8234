"""Scripted tests on the simulator of ``jepsen.sim``.

Every delay is fixed, a test sends requests straight to a node, and a failed node stays around to be inspected.
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any

from structlog.testing import capture_logs

from fencepost.base.errors import FencepostError
from fencepost.base.units import MILLISECOND, SECOND
from fencepost.jepsen.sim import node as sim_node
from fencepost.jepsen.sim import resource as sim_resource
from fencepost.jepsen.sim import world as sim_world
from fencepost.jepsen.sim.memory_resource import Effect, FakeResource, MemoryStore
from fencepost.jepsen.sim.process import Process
from fencepost.jepsen.sim.settings import DiskSettings, NetworkSettings
from fencepost.outbox.dispatch.policy import ActivationPolicy, DispatchPolicy, RetryPolicy
from fencepost.outbox.requests import Answer, AnswerStatus, ProposeRequest, SubmitRequest, Wait
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.codec import Command, Retention, encode
from fencepost.outbox.state.record import TERMINAL, CommandRecord
from fencepost.raft.core.messages import Message, PreVote
from fencepost.raft.core.options import Options
from fencepost.storage.log.recovery import Recovered, load_log

from .raft.node.gated_resource import GatedResource, PrunableResource, QueryableResource

THREE = ("n1", "n2", "n3")
ONE = ("n1",)
"""Faster voters for a test that involves no follower. With these, ``World.settle`` checks no other node."""
ELECTION_S = 0.3
OPTIONS = Options(
    election_timeout=300 * MILLISECOND, heartbeat_interval=50 * MILLISECOND, stall_bound=300 * MILLISECOND
)
ACTIVATION = ActivationPolicy()
DISPATCH = DispatchPolicy()
REMEMBER_ALL = Retention()
POLICY = RetryPolicy(max_attempts=4, backoff_ns=50 * MILLISECOND, backoff_max_ns=2000 * MILLISECOND)
NETWORK = NetworkSettings(
    delay_min_ns=MILLISECOND,
    delay_spread_ns=0,
    tail=0.0,
    encoded=0.0,
    ping_timeout_ns=0,
    backoff_max_ns=20 * MILLISECOND,
)
DISK = DiskSettings(sync_min_ns=MILLISECOND, sync_spread_ns=0, tail=0.0, segment_bytes=64 * 1024)


class FakeConnection:
    """A ``ports.Connection`` that records everything that the node sends."""

    def __init__(self) -> None:
        self.answers: dict[int, list[Answer]] = {}
        self.frames: list[list[Answer]] = []
        self.replies: dict[int, Any] = {}
        self.errors: dict[int, FencepostError] = {}

    def answer(self, answers: list[Answer]) -> None:
        self.frames.append(answers)
        for answer in answers:
            self.answers.setdefault(answer.request_id, []).append(answer)

    def reply(self, request_id: int, body: Any) -> None:
        assert request_id not in self.replies
        self.replies[request_id] = body

    def reply_error(self, request_id: int, error: FencepostError) -> None:
        assert request_id not in self.errors
        self.errors[request_id] = error

    def only(self, request_id: int) -> Answer:
        """Return the answer to a request, and assert that there is exactly one."""
        answers = self.answers.get(request_id, [])
        assert len(answers) == 1, f"request {request_id} has {len(answers)} answers: {answers}"
        return answers[0]


class ResourceSpec:
    """The definition of one fake resource. Its store survives the crash of any node."""

    def __init__(
        self,
        name: str = "ledger",
        effects: Mapping[str, Effect] | tuple[str, ...] = ("credit",),
        *,
        guarantee: Guarantee = Guarantee.FENCED,
        batch_limit: int = 512,
        concurrency: int = 1,
        policy: RetryPolicy = POLICY,
        activation: ActivationPolicy = ACTIVATION,
        dispatch: DispatchPolicy = DISPATCH,
        queryable: bool = False,
        dedupes_by_position: bool = False,
        prunable: bool = False,
    ) -> None:
        self.name = name
        self.activation = activation
        self.dispatch = dispatch
        self.queryable = queryable
        self.dedupes_by_position = dedupes_by_position
        self.prunable = prunable
        self.store = MemoryStore()
        self.policy = policy
        self._effects = effects
        self.guarantee = guarantee
        self._batch_limit = batch_limit
        self._concurrency = concurrency

    def make(self, process: Process) -> GatedResource:
        inner = FakeResource(
            self.name,
            self._effects,
            store=self.store,
            guarantee=self.guarantee,
            batch_limit=self._batch_limit,
            concurrency=self._concurrency,
        )
        kind = PrunableResource if self.prunable else QueryableResource if self.queryable else GatedResource
        gated = kind(inner, process)
        gated.dedupes_by_position = self.dedupes_by_position
        return gated


class SimNode(sim_node.SimNode):
    def start(self) -> None:
        self.installed = 0
        """Snapshots received from a leader."""
        finish = self.snapshot_store.finish

        def counted(snapshot) -> bool:
            complete = finish(snapshot)
            self.installed += complete
            return complete

        self.snapshot_store.finish = counted
        super().start()

    def _connect_resources(self) -> dict[str, GatedResource]:
        return {spec.name: spec.make(self.process) for spec in self._world.specs}

    def stall_log(self) -> None:
        self.writer.thread.set_stopped(True)

    def resume_log(self) -> None:
        self.writer.thread.set_stopped(False)

    def delay(self, thread: str, seconds: float) -> None:
        """Set how long each job of the ``log``, ``snapshots`` or ``entries`` thread takes."""
        {"log": self.writer, **self.runners}[thread].duration_ns = lambda: round(seconds * SECOND)

    def durable(self) -> Recovered:
        """The log as it would be recovered after a power loss."""
        disk, directory = self.host.disk.after_power_loss(), self.directory
        return load_log(disk, directory.log_path, bytes.fromhex(directory.instance_id)).recovered

    @property
    def resource(self) -> GatedResource:
        return next(iter(self.resources.values()))

    @property
    def leads(self) -> bool:
        return super().leads and not self.loop.failed.done()

    def record(self, operation_id: str) -> CommandRecord:
        return self.machine.commands[operation_id]


class World(sim_world.World):
    """A simulated cluster with a synchronous interface. Nothing happens until ``advance`` or ``until`` is called."""

    def __init__(
        self,
        *specs: ResourceSpec,
        voters: tuple[str, ...] = THREE,
        seed: int = 0,
        options: Options = OPTIONS,
        skews: Mapping[str, int] | None = None,
        retention: Retention = REMEMBER_ALL,
    ) -> None:
        self.voters = voters
        self.specs = specs or (ResourceSpec(),)
        policies = [
            sim_resource.ResourceSpec(spec.name, policy=spec.policy, activation=spec.activation, dispatch=spec.dispatch)
            for spec in self.specs
        ]
        super().__init__(
            seed, voters, options=options, resources=policies, network=NETWORK, disk=DISK, retention=retention
        )
        self._carry = self.network.carry
        self.network.carry = lambda link, message: self.carry(link.source, link.to, message)
        self._request_id = 0
        self.nodes: dict[str, SimNode] = {}
        """The latest process of each node, dead or alive."""
        self.connection = FakeConnection()
        for name, skew_ns in (skews or {}).items():
            self.hosts[name].jump(skew_ns)

    def __enter__(self) -> World:
        self.logs = self._stack.enter_context(capture_logs())
        for name in self.voters:
            self.start(name)
        return self

    def logged(self, event: str) -> list[Any]:
        """The log lines written so far with the event name ``event``."""
        return [line for line in self.logs if line["event"] == event]

    # -- processes --------------------------------------------------------------------------------

    def start(self, name: str) -> SimNode:
        host = self.hosts[name]
        node = host.node = self.nodes[name] = SimNode(self, host, Process(self.agenda, host.clock()))
        node.start()
        return node

    def join(self, name: str) -> SimNode:
        """A new node that waits to be added to the cluster."""
        self.add_node(name)
        return self.start(name)

    def crash(self, name: str, *, keep_some: bool = False) -> None:
        """Cut the power. With ``keep_some``, a running write may survive in part or in whole."""
        self.cut_power(name, cut_at=0 if keep_some else 1, torn=keep_some)

    # -- network ----------------------------------------------------------------------------------

    def carry(self, source: str, to: str, message: Message) -> None:
        """Deliver a message between nodes. A test may replace this method to intercept every message."""
        self._carry(self.network.link(source, to), message)

    def cut(self, links: Iterable[tuple[str, str]]) -> None:
        for source, to in links:
            self.network.cut(source, to)

    def isolate(self, name: str) -> None:
        self.network.isolate(name)

    def heal(self) -> None:
        self.network.heal()

    # -- time -------------------------------------------------------------------------------------

    def advance(self, seconds: float) -> None:
        self.run_for(round(seconds * SECOND))

    def until(self, holds: Callable[[], Any], *, within_s: float = 5.0, what: str = "it") -> None:
        """Run until ``holds()``, checked every millisecond. A KeyError, as for an unknown command, counts as false."""
        deadline_ns = self.now_ns + within_s * SECOND
        while True:
            with suppress(KeyError):
                if holds():
                    return
            assert self.now_ns < deadline_ns, f"{what} did not come to hold within {within_s} virtual seconds"
            self.advance(0.001)

    def leader(self, *, other_than: str = "", within_s: float = 5.0) -> SimNode:
        """Wait for a leader that has applied its no-op, and return it."""
        found: list[SimNode] = []

        def look() -> bool:
            found[:] = [
                node
                for node in self.up()
                if node.leads
                and not node.process.paused
                and node.name != other_than
                and node.applier.last_applied >= node.raft.term_start_index
            ]
            return bool(found)

        self.until(look, within_s=within_s, what="a leader")
        return found[-1]

    def active_leader(self, *, other_than: str = "", within_s: float = 5.0) -> SimNode:
        """Wait for a leader whose resources are all active, and return it."""

        def active(node: SimNode) -> bool:
            return node.active and node.running and node.name != other_than

        self.until(lambda: any(map(active, self.up())), within_s=within_s, what="an active leader")
        return next(node for node in self.up() if active(node))

    def lead(self, name: str) -> SimNode:
        """Make this node the active leader."""
        self.leader()
        for _ in range(20):
            node = self.nodes[name]
            if node.leads:
                break
            self.leader().loop.step_down("the test wants another leader")
            node.process.loop.call_soon(node.loop.campaign)
            self.advance(2 * ELECTION_S)
        return self.active_leader()

    def reelect(self, leader: SimNode) -> None:
        """Make the leader step down and win the next term, by dropping the other nodes' pre-votes."""
        term, carry = leader.raft.current_term, self.carry
        self.carry = lambda source, to, sent: (
            (source != leader.name and type(sent) is PreVote) or carry(source, to, sent)
        )
        leader.loop.step_down("test")
        self.until(lambda: leader.leads and leader.raft.current_term > term)
        self.carry = carry

    # -- clients ----------------------------------------------------------------------------------

    def submit(
        self,
        node: SimNode,
        *operation_ids: str,
        lane: str = "",
        wait: Wait = Wait.DONE,
        resource: str = "",
        effect: str = "credit",
        payload: bytes = b"{}",
        connection: FakeConnection | None = None,
        at_once: bool = False,
    ) -> list[int]:
        """Send one frame of submissions and return the request ids.

        With ``at_once``, the frame arrives without delay.
        """
        requests = []
        for operation_id in operation_ids:
            self._request_id += 1
            command = Command(operation_id, resource or self.specs[0].name, effect, lane, payload)
            requests.append(SubmitRequest(self._request_id, int(wait), encode(command)))
        if at_once:
            node.service.submit(connection or self.connection, requests)
        else:
            node.process.loop.call_soon(node.service.submit, connection or self.connection, requests)
        return [request.request_id for request in requests]

    def propose(self, node: SimNode, *data: bytes, connection: FakeConnection | None = None) -> list[int]:
        requests = []
        for item in data:
            self._request_id += 1
            requests.append(ProposeRequest(self._request_id, item))
        node.process.loop.call_soon(node.service.propose, connection or self.connection, requests)
        return [request.request_id for request in requests]

    def call(self, node: SimNode, method: str, /, **parameters: Any) -> int:
        self._request_id += 1
        node.process.loop.call_soon(node.service.call, self.connection, self._request_id, method, parameters)
        return self._request_id

    def reply(self, node: SimNode, method: str, /, *, within_s: float = 5.0, **parameters: Any) -> Any:
        """Call an admin method and return the body of its reply."""
        request = self.call(node, method, **parameters)
        self.until(lambda: self.heard(request), within_s=within_s, what=f"an answer to {method}")
        if request in self.connection.errors:
            raise self.connection.errors[request]
        return self.connection.replies[request]

    def error(self, node: SimNode, method: str, /, *, within_s: float = 5.0, **parameters: Any) -> FencepostError:
        """Call an admin method that must fail, and return its error."""
        request = self.call(node, method, **parameters)
        self.until(lambda: self.heard(request), within_s=within_s, what=f"an answer to {method}")
        assert request not in self.connection.replies, self.connection.replies[request]
        return self.connection.errors[request]

    def heard(self, request: int) -> bool:
        return request in self.connection.replies or request in self.connection.errors

    def answered(self, requests: list[int]) -> bool:
        return all(request in self.connection.answers for request in requests)

    def answer(self, request_id: int, *, within_s: float = 5.0) -> Answer:
        self.until(lambda: request_id in self.connection.answers, within_s=within_s, what=f"answer {request_id}")
        return self.connection.only(request_id)

    def done(self, node: SimNode, *operation_ids: str, **how: Any) -> list[Answer]:
        """Submit and wait until every answer is DONE."""
        answers = [self.answer(request) for request in self.submit(node, *operation_ids, **how)]
        assert all(answer.status == AnswerStatus.DONE for answer in answers), answers
        return answers

    # -- checks -----------------------------------------------------------------------------------

    def settle(self, *, within_s: float = 20.0) -> None:
        """Wait until all nodes have applied the same log and every command has ended."""

        def settled() -> bool:
            nodes = self.up()
            return (
                len({node.applier.last_applied for node in nodes}) == 1
                and nodes[0].applier.last_applied == max(node.raft.log.last_index for node in nodes)
                and all(op.state in TERMINAL for node in nodes for op in node.machine.commands.values())
            )

        self.until(settled, within_s=within_s, what="rest")

    def settle_log(self, *, within_s: float = 5.0) -> None:
        """Wait until all live nodes have applied the same log, even if commands are unfinished."""

        def equal() -> bool:
            nodes = [node for node in self.up() if not node.process.paused]
            return {node.applier.last_applied for node in nodes} == {max(node.raft.log.last_index for node in nodes)}

        self.until(equal, within_s=within_s, what="equal logs")

    def check_equal(self) -> None:
        hashes = {node.name: node.machine.state_hash() for node in self.up()}
        assert len(set(hashes.values())) == 1, hashes

    def check_store(self, spec: ResourceSpec | None = None) -> None:
        """Assert that a fenced resource applied each command once, in lane order, under tokens that never decrease."""
        spec = spec or self.specs[0]
        accepted = [command for command in spec.store.operations if command.resource == spec.name]
        ids = [command.operation_id for command in accepted]
        assert len(set(ids)) == len(ids), "an effect took place twice"
        tokens = [command.token for command in accepted]
        assert tokens == sorted(tokens), "a token fell"
        lanes: dict[str, list[int]] = {}
        for command in accepted:
            if command.lane:
                lanes.setdefault(command.lane, []).append(command.log_index)
        for lane, order in lanes.items():
            assert order == sorted(order), f"lane {lane} out of log order: {order}"
