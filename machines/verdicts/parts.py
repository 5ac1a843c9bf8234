"""What all parts of the verdicts work with."""

from typing import NamedTuple

from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from ..hosts.staging import Staging
from .lookahead import Lookahead
from .members import Members
from .standing import StandingFile


class Shared(NamedTuple):
    loop: RaftLoop
    staging: Staging
    lookahead: Lookahead
    members: Members
    file: StandingFile


class Part(LoopObserver):
    def __init__(self, shared: Shared) -> None:
        self._loop, self._staging, self._lookahead, self._members, _ = shared
