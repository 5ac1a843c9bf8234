"""One attempt at the resource of the fixture ``open_python``."""

from typing import Any

from fencepost import PythonResource
from fencepost.outbox.resource import AttemptOutcome

from ..subjects import attempt_of, token


async def run(resource: PythonResource, payload: Any = None, term: int = 1, name: str = "op-1") -> AttemptOutcome:
    attempt = attempt_of(payload, name, 7, lane="k", number=3, effect="send")
    (outcome,) = await resource.execute(token(term), f"n{term}", [attempt])
    return outcome
