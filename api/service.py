"""Hands each request of a client to the part of the node that serves its kind (``RequestHandler``)."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

from ..outbox.requests import Connection, ProposeRequest, SubmitRequest
from ..outbox.service.submissions import ClientService
from ..outbox.state.codec import Command
from ..raft.node.reads import LocalReads
from .frames import Frames
from .router import CallRouter


class Proposer(Protocol):
    def propose(self, connection: Connection, requests: list[ProposeRequest], checked: bool) -> None: ...


@dataclass
class NodeService:
    """It checks no rights, so callers from outside reach it only through the gate."""

    frames: Frames
    submissions: ClientService
    proposals: Proposer
    router: CallRouter
    reads: LocalReads

    @property
    def draining(self) -> bool:
        return self.frames.draining

    def stop_admitting(self) -> None:
        """Refuse new writes because the node is about to stop. Queries and replays are still answered."""
        self.frames.draining = True

    def submit(
        self, connection: Connection, requests: list[SubmitRequest], authorize: Callable[[Command], None] | None = None
    ) -> None:
        """``authorize`` sees each command before the state is consulted, and raises to refuse it."""
        self.frames.offer(lambda: self.submissions.submit(connection, requests, authorize), connection, requests)

    def propose(self, connection: Connection, requests: list[ProposeRequest], *, checked: bool = False) -> None:
        """``checked`` says that this node encoded the proposals itself, so its state machine can decode them."""
        self.frames.offer(lambda: self.proposals.propose(connection, requests, checked), connection, requests)

    def call(self, connection: Connection, request_id: int, method: str, parameters: dict[str, Any]) -> None:
        self.router.call(connection, request_id, method, parameters)

    def closed(self, connection: Connection) -> None:
        self.frames.answers.pop(connection, None)
        self.submissions.closed(connection)
