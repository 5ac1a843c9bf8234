"""Real nodes on a thread of the test process. A :class:`Tap` records and alters their client traffic."""

import asyncio
import random
import threading
from collections.abc import Callable, Container, Coroutine, Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import uvloop

from fencepost import Command, FencepostError, Guarantee, PythonEffect, PythonResource, Retryable, SyncClient, Wait
from fencepost.base.levels import INSTANCES_LEVEL
from fencepost.outbox.dispatch.definition import Definition
from fencepost.outbox.dispatch.policy import DispatchPolicy, OnDead, RetryPolicy
from fencepost.outbox.requests import Answer, AnswerStatus
from fencepost.outbox.state.codec import REPLACE_HEAD, decode_submission
from fencepost.outbox.state.replacement import decode_replace
from fencepost.raft.core.state import RaftState
from fencepost.server.config.cluster_files import client_address, node_tables
from fencepost.server.config.extensions import Extensions
from fencepost.server.config.file import load
from fencepost.server.instances import InstanceRecorder
from fencepost.server.node import Server
from fencepost.testing.cluster.local import free_peer_addresses, free_port

from ..in_process import start
from ..ledger import sqlite_ledger
from ..waiting import eventually_async

CLUSTER = "c-test"
THREE = ("n1", "n2", "n3")
TOKEN = {"incarnation": "1", "term": "1"}
"""The token of the first leader."""

LEDGER = (
    sqlite_ledger(constraint="NOT NULL", cents="1") + 'effects.debit.sql = "INSERT INTO entries(cents) VALUES (NULL)"\n'
)
"""A credit succeeds and a debit fails, whatever the payload."""

_DAY_NS = 86_400 * 10**9
_RECIPES = {
    "committed": ("bank", "pay"),
    "dispatched": ("bank", "pay"),
    "succeeded": ("bank", "pay"),
    "dead": ("bank", "decline"),
    "in-doubt": ("bank", "crash"),
    "retry-wait": ("mail", "crash"),
}


class Cluster:
    """A context manager. The test elects the leader, which stays leader however slow the machine is.

    With ``handlers`` there are two more resources, ``bank`` and ``mail``, on which :meth:`add` brings a command into
    any state. ``spare`` nodes get addresses and a file, and wait to be added once they are started.
    """

    def __init__(
        self,
        folder: Path,
        voters: tuple[str, ...] = ("n1",),
        *,
        leader: str | None = None,
        down: Iterable[str] = (),
        spare: tuple[str, ...] = (),
        definitions: str = LEDGER,
        handlers: bool = False,
        on_dead: str = "continue",
        election_timeout: str = "60s",
        is_new: bool = False,
    ) -> None:
        self.folder = folder
        self.nodes: dict[str, Server] = {}
        self.tap = Tap()
        self.held: set[str] = set()
        """Operation ids whose handler on the resource ``bank`` blocks for as long as the id is in this set."""
        self._leader = voters[len(voters) // 2] if leader is None else leader
        self._up = [name for name in voters if name not in down]
        self._is_short = len(self._up) < len(voters)
        self._is_new = is_new
        self._handlers = handlers
        self._dispatch = DispatchPolicy(on_dead=OnDead(on_dead))
        self._began_at = 0
        self._stack = ExitStack()
        self.peers = free_peer_addresses((*voters, *spare), random.Random(), reserved=self._stack)
        self.addresses = {name: client_address(peer) for name, peer in self.peers.items()}
        self.endpoints = ",".join(self.addresses[name] for name in voters)
        folder.mkdir(exist_ok=True)
        known = {name: self.peers[name] for name in voters}
        for name, peer in self.peers.items():
            own = node_tables(CLUSTER, name, peer, self.addresses[name], known, join=name in spare)
            timing = f'[raft]\nheartbeat = "50ms"\nelection_timeout = "{election_timeout}"\n'
            (folder / f"{name}.toml").write_text(own + timing + definitions)

    def __enter__(self) -> Cluster:
        with self._stack as stack:
            self._loop = uvloop.new_event_loop()
            stack.callback(self._loop.close)
            thread = threading.Thread(target=self._loop.run_forever, name="nodes")
            thread.start()
            stack.callback(thread.join)
            stack.callback(self._loop.call_soon_threadsafe, self._loop.stop)
            stack.callback(lambda: self._run(self._loop.shutdown_default_executor()))
            stack.callback(lambda: self.stop(*self.nodes))
            stack.callback(self.held.clear)
            self.client = stack.enter_context(SyncClient(self.endpoints.split(",")))
            with pytest.MonkeyPatch.context() as patch:
                if self._leader and self._is_short:  # Up to 0.8.0, a voter could miss the founding.
                    patch.setattr(RaftState, "is_founding", False)
                self.start(*self._up)
                if self._leader:
                    self._elect(self.nodes[self._leader])
            for node in self.nodes.values() if not (self._leader or self._is_new) else ():
                node.loop.raft.may_found = False  # Like a node of an older cluster, it waits for no first election.
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def begin_test(self) -> None:
        """Forget what an earlier test did to a shared cluster. Its commands stay, but :meth:`ids` omits them."""
        self.do(self.tap.__init__)
        if self._leader:
            self._began_at = self.nodes[self._leader].loop.raft.log.last_index

    def _run(self, work: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(timeout=60)

    def do(self, action: Callable[[], Any]) -> Any:
        """Run ``action`` on the nodes' thread."""

        async def act() -> Any:
            return action()

        return self._run(act())

    def until(self, holds: Callable[[], Any], what: str) -> None:
        self._run(eventually_async(holds, what=what, interval_s=0.002))

    def start(self, *names: str) -> None:
        for name in names:
            configuration, parts = load(self.folder / f"{name}.toml"), self._parts() if self._handlers else None
            self.nodes[name] = self._run(start(configuration, campaign=False, extensions=parts, prepare=self._tap))

    def _tap(self, node: Server) -> None:
        handler = node.gate.handler
        node.gate.handler = lambda *caller: _Tapped(self.tap, node.configuration.node.id, handler(*caller))

    def stop(self, *names: str) -> None:
        for name in names:
            self._run(self.nodes.pop(name).close())

    def _elect(self, node: Server) -> None:
        others = [name for name in self.nodes if name != self._leader]
        self.until(lambda: all(node.transport.links()[name].connected for name in others), "the nodes are connected")
        self.do(node.loop.campaign)

        def claimed() -> bool:
            resources = node.effects.status().values()
            return node.effects.acting and all(r.activation == "active" or r.last_error for r in resources)

        self.until(claimed, "the leader has claimed its resources")
        if others:
            self.settle()

    def settle(self) -> int:
        """Wait until every running member has applied the whole log. Returns its last index."""
        loops = [node.loop for node in self.nodes.values() if node.loop.raft.configuration.members]

        def last() -> int:
            return max(loop.raft.log.last_index for loop in loops)

        def will_record(loop: Any) -> bool:
            """A leader appends a new member's instance id by itself, up to a heartbeat after it has met the member."""
            [recorder] = [each for each in loop.executor.observers if isinstance(each, InstanceRecorder)]
            records = loop.leads_in(loop.raft.current_term) and loop.applier.cluster.level >= INSTANCES_LEVEL
            return records and recorder.unrecorded() is not None

        self.until(lambda: not any(map(will_record, loops)), "the members are recorded")
        self.until(lambda: all(loop.applier.last_applied == last() for loop in loops), "all is applied")
        return last()

    def _parts(self) -> Extensions:
        async def pay(context: Any, payload: Any) -> None:
            while context.operation_id in self.held:  # noqa: ASYNC110 - another thread changes it
                await asyncio.sleep(0.002)

        async def decline(context: Any, payload: Any) -> None:
            raise Retryable(payload.get("error", "declined"))

        async def crash(context: Any, payload: Any) -> None:
            raise ConnectionResetError("no answer")

        effects = {handler.__name__: PythonEffect(handler) for handler in (pay, decline, crash)}
        bank = PythonResource("bank", effects, guarantee=Guarantee.NAKED, allow_duplicates=True)
        mail = PythonResource("mail", effects, guarantee=Guarantee.KEYED, horizon_ns=0)
        return Extensions(
            resources={
                # By default its lanes go on, so that a test can put commands in any state behind a dead letter.
                "bank": Definition(bank, RetryPolicy(max_attempts=1), dispatch=self._dispatch),
                "mail": Definition(mail, RetryPolicy(backoff_ns=1000 * _DAY_NS, backoff_max_ns=1000 * _DAY_NS)),
            }
        )

    def call(self, method: str, **parameters: Any) -> Any:
        """Call an admin method on the leader, and return the reply in its wire form."""
        return self.client.call(method, parameters, leader=True)

    def get(self, operation_id: str) -> dict[str, Any]:
        return self.call("command.get", id=operation_id)

    def ids(self, **filters: str) -> list[str]:
        """The commands that this test committed, in log order."""
        found, after = list[str](), self._began_at
        while True:
            page = self.call("command.list", limit=1000, after_index=after, **filters)
            found += [row["id"] for row in page["commands"]]
            if not (after := page["next_after"]):
                return found

    def add(self, state: str, *ids: str, payload: Any = None) -> None:
        """Submit commands and wait until they are in ``state``. The lane of each is the first letter of its id."""
        not_before_ns = 50_000 * _DAY_NS if state == "committed" else 0
        # Make most dead letters with an expired deadline, because many failed attempts in a row would open the
        # circuit breaker.
        deadline_ns = 1 if state == "dead" and payload is None else 0
        self.held.update(ids if state == "dispatched" else ())
        for each in ids:
            command = Command(each, *_RECIPES[state], each[0], payload or {}, not_before_ns, deadline_ns)
            self.client.submit(command, wait=Wait.COMMITTED)
        for each in ids:
            self.wait_for(each, state)

    def wait_for(self, operation_id: str, state: str) -> None:
        operations = self.nodes[self._leader].machine.commands
        self.until(lambda: getattr(operations.get(operation_id), "state", None) == state, f"{operation_id} is {state}")


class Tap:
    """Records what clients send to the nodes, and injects faults between clients and nodes."""

    def __init__(self) -> None:
        self.submissions: list[tuple[str, int]] = []
        """The operation id and :class:`Wait` of each submission."""
        self.frame_sizes: list[int] = []
        """The number of submissions in each frame."""
        self.calls: list[tuple[str, str, dict[str, Any]]] = []
        """The node, method and parameters of each call."""
        self.turned_away: dict[str, list[tuple[AnswerStatus, str]]] = {}
        """For each operation id, the statuses and error codes with which its next submissions are refused."""
        self.unanswered: set[str] = set()
        """Operation ids whose submissions reach the node, but whose answers are dropped."""
        self.frozen: set[str] = set()
        """Nodes that answer no call."""
        self.refused: dict[str, FencepostError] = {}
        """For each method, an error to return at once. A real node would return it only after a long wait."""
        self.node_timeouts_s: dict[str, float] = {}
        """For each method, a short timeout for the node, so that the node gives up long before the client does."""
        self.rewrite: dict[str, Callable[[Any], Any]] = {}
        """For each method, a function that edits the reply, to simulate states that are too brief to catch."""
        self.served: dict[str, Callable[[dict[str, Any]], Any]] = {}
        """For each method, a function of the parameters that replies in place of the node."""

    def sent(self, *methods: str) -> list[dict[str, Any]]:
        return [parameters for _, method, parameters in self.calls if method in methods]


class _Tapped:
    """Wraps a node's ``RequestHandler`` to record requests and inject the faults of a :class:`Tap`."""

    def __init__(self, tap: Tap, node: str, handler: Any) -> None:
        self._tap, self._node, self._handler = tap, node, handler
        self.propose, self.closed = handler.propose, handler.closed

    def submit(self, connection: Any, requests: list[Any]) -> None:
        """Like a node, keep the frame together, and turn away the rest of a lane with a command to be retried."""
        passed, lost, stopped = [], set(), {}
        for request in requests:
            data = request.data
            command = decode_replace(data)[1] if data.startswith(REPLACE_HEAD) else decode_submission(data)
            self._tap.submissions.append((command.operation_id, request.wait))
            answers = self._tap.turned_away.get(command.operation_id)
            if answer := stopped.get(command.lane) or (answers and answers.pop(0)):
                status, code = answer
                connection.answer([Answer(request.request_id, int(status), 0, 0, False, "", b"", code, "")])
                if command.lane and status is not AnswerStatus.REFUSED:
                    stopped[command.lane] = answer
            else:
                passed.append(request)
                if command.operation_id in self._tap.unanswered:
                    lost.add(request.request_id)
        self._tap.frame_sizes.append(len(requests))
        self._handler.submit(_Edited(connection, lost=lost) if lost else connection, passed)

    def call(self, connection: Any, request_id: int, method: str, parameters: dict[str, Any]) -> None:
        tap = self._tap
        tap.calls.append((self._node, method, parameters))
        if method in tap.refused:
            connection.reply_error(request_id, tap.refused[method])
        elif method in tap.served:
            connection.reply(request_id, tap.served[method](parameters))
        elif self._node not in tap.frozen:
            seen = dict(parameters)
            seen |= {"timeout_s": tap.node_timeouts_s[method]} if method in tap.node_timeouts_s else {}
            edit = tap.rewrite.get(method)
            self._handler.call(_Edited(connection, edit) if edit else connection, request_id, method, seen)


class _Edited:
    """A connection that loses the answers to the requests in ``lost``, and edits replies."""

    def __init__(self, connection: Any, edit: Any = None, lost: Container[int] = ()) -> None:
        self._connection, self._edit, self._lost = connection, edit, lost
        self.reply_error = connection.reply_error

    def answer(self, answers: list[Answer]) -> None:
        self._connection.answer([each for each in answers if each.request_id not in self._lost])

    def reply(self, request_id: int, body: Any) -> None:
        self._connection.reply(request_id, self._edit(body))


def unused_address() -> str:
    """An address on which nothing listens."""
    return f"127.0.0.1:{free_port()}"
