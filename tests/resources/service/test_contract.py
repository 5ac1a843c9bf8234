"""`effect_contract` through the kind `service`. Each node has its own worker, which freezes and crashes with it."""

from contextlib import closing
from itertools import count
from typing import Any

import pytest

from fencepost import DuplicateGeneration, Worker, WrongCluster
from fencepost.resources.service.adapter import ServiceEffect, ServiceResource
from fencepost.resources.service.settings import Settings
from fencepost.testing import effect_contract
from fencepost.testing.cluster.local import free_port
from fencepost.transport.http.port import HttpPort

from ...application.worker.processes import SECRET
from ...application.worker.serving import outbox_of
from ...testing.contracts import handlers
from ..subjects import attempt_of

pytestmark = pytest.mark.endure


async def nothing(*_: Any) -> None:
    pass


class ResourceWithWorker(ServiceResource):
    def __init__(self, worker: Worker, guarantee: str, cluster_id: str, batch_limit: int = 1) -> None:
        address = f"127.0.0.1:{free_port()}"
        self._worker, self._port = worker, HttpPort(address, worker.asgi(), body_bytes_max=1 << 20)
        effects = {"credit": ServiceEffect(), "other": ServiceEffect()}
        options = {"guarantee_name": guarantee, "secret_env": "SECRET", "allow_duplicates": True}
        settings = Settings(name="shop", url=f"http://{address}", effects=effects, batch_limit=batch_limit, **options)
        super().__init__(settings, cluster_id, {"SECRET": SECRET})

    async def open(self) -> None:
        await self._port.start()
        await super().open()

    async def close(self) -> None:
        with closing(self._worker):
            await super().close()
            await self._port.close()


class ResourceWithBatches(ResourceWithWorker):
    """Sends each attempt of the contract in a batch, behind a command of another effect."""

    def __init__(self, worker: Worker, guarantee: str, cluster_id: str) -> None:
        super().__init__(worker, guarantee, cluster_id, batch_limit=2)
        self._numbers = count()

    async def execute(self, token: Any, holder: str, attempts: Any) -> Any:
        batch = [attempt_of(None, f"other-{next(self._numbers)}", effect="other"), *attempts]
        outcomes = await super().execute(token, holder, batch)
        if token in self._rejections:
            await super().execute(token, holder, batch)  # The dispatcher tries again at once, and gets the rejection.
        return outcomes[1:]

    async def _send(self, action: Any, *arguments: Any) -> Any:
        assert action != "execute"
        return await super()._send(action, *arguments)


class Served(handlers.LedgerWorld):
    effect = "credit"

    def __init__(self, handler: Any, guarantee: str, resource: Any = ResourceWithWorker) -> None:
        super().__init__(handler)
        self.resource = resource
        self.guarantee = guarantee
        self.owner = ("", "")

    def check_owner(self, context: Any) -> None:
        """Check the cluster and holder, as a target with a claim hook does in addition to the token."""
        cluster, holder = self.owner
        if cluster not in ("", context.cluster_id):
            raise WrongCluster(f"it belongs to {cluster}")
        if tuple(context.token) == self.ledger.fence and context.holder != holder:
            raise DuplicateGeneration(f"{holder} has the same token")
        if tuple(context.token) >= self.ledger.fence:
            self.owner = context.cluster_id, context.holder

    async def claim(self, context: Any) -> None:
        with self.ledger.lock:
            self.check_owner(context)
            self.ledger.pass_fence(context)

    def credit(self, context: Any, payload: Any) -> Any:
        if self.handler is not handlers.fenced:
            return self.handler(self.ledger, context, payload)
        with self.ledger.lock:
            self.check_owner(context)
            return self.handler(self.ledger, context, payload)

    def find(self, context: Any, _: Any) -> Any:
        with self.ledger.lock:
            return context.operation_id in self.ledger.effects and self.ledger.effects.index(context.operation_id) + 1

    def node(self, cluster_id: str = "cluster") -> ResourceWithWorker:
        outbox = outbox_of(self.credit, self.guarantee, query=self.find)
        if self.guarantee == "fenced":
            outbox.claim(resource="shop")(self.claim)
        outbox.effect("other", resource="shop", payload=Any)(nothing)
        return self.resource(Worker(outbox, secret=SECRET), self.guarantee, cluster_id)

    def foreign(self) -> ResourceWithWorker:
        return self.node("another")


@pytest.mark.parametrize(
    ("guarantee", "resource"),
    [
        *((each, ResourceWithWorker) for each in ("fenced", "keyed", "naked")),
        *((each, ResourceWithBatches) for each in ("fenced", "keyed")),
    ],
)
def test_correct_handlers_pass(guarantee: str, resource: Any) -> None:
    handler = getattr(handlers, guarantee)
    report = effect_contract(lambda: Served(handler, guarantee, resource), guarantee, queryable=True, steps_max=3)
    report.check()
    # No handler can tell that its target was restored from a backup.
    assert {each.cell for each in report.cells if each.verdict == "not shown"} <= {"old-copy"}


@pytest.mark.parametrize(
    ("handler", "guarantee", "cell", "resource"),
    [
        (handlers.check_then_act, "fenced", "frozen", ResourceWithWorker),
        (handlers.keyed, "fenced", "stale-asks", ResourceWithWorker),
        (handlers.keyed, "fenced", "stale-asks", ResourceWithBatches),
        (handlers.naked, "keyed", "two-leaders", ResourceWithWorker),
        (handlers.naked, "keyed", "two-leaders", ResourceWithBatches),
    ],
)
def test_faulty_handlers_are_found(handler: Any, guarantee: str, cell: str, resource: Any) -> None:
    report = effect_contract(lambda: Served(handler, guarantee, resource), guarantee, only=[cell], steps_max=0)
    assert [each.cell for each in report.violated] == [cell]
