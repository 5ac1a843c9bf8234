"""A client and scripted answers for the tests of submissions."""

from fencepost.client.api import Client
from fencepost.outbox.requests import AnswerStatus

from ..transport.world import (
    DEADLINE_S,
    SteadyClock,
    answering,
)

BUSY = answering(AnswerStatus.RETRY, "BUSY")
UNKNOWN = answering(AnswerStatus.UNKNOWN, "OUTCOME_UNKNOWN", "the disk failed")


def client_of(*addresses: str, timeout_s: float = DEADLINE_S, sweep_s: float = 0.1) -> Client:
    return Client(addresses, timeout_s=timeout_s, sweep_s=sweep_s, clock=SteadyClock())
