"""What a node needs of a ``SqliteMachine``, beyond the methods of every machine on disk."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Any, NamedTuple

from ..outbox.state.codec import PAYLOAD_BYTES_MAX
from .hosts.disk.inbox import Inbox
from .protocols import ApplyContext


class NotRewritten(Exception):
    """The file could not be rewritten, so the machine goes on with the old one."""


class FileFacts(NamedTuple):
    size_bytes: int
    rewritten_at: int
    is_idle: bool


class Room(NamedTuple):
    """How many more bytes of proposals the machine's disk can take. Each measurement is a new object."""

    proposal_bytes: int

    @property
    def is_full(self) -> bool:
        return self.proposal_bytes < PAYLOAD_BYTES_MAX


class Recorder(ABC):
    """Records what the proposals of one trial write."""

    @abstractmethod
    def __call__(self, *, has_effect: bool = True) -> bytes:
        """Take the script of the proposal that has just run. Without an effect, its changes are already undone."""

    @abstractmethod
    def keep(self, time_ns: int) -> None:
        """Let the trial's transaction stay open, in the hope that the next batch replays exactly these scripts."""


class Engine(ABC):
    """A machine that runs the application's functions on its own database, and undoes a proposal that raises.

    The names are private, so that they do not become public names of ``SqliteMachine``.
    """

    _annotated_apply: Callable[..., Any]
    _steps: Sequence[str | Callable[..., object]]
    _on_connect: Callable[..., object] | None
    _digest: Callable[..., bytes] | None
    _library: str
    _compares: bool
    _on_leader: bool
    _by_default: bool
    """Whether the program leaves ``apply_on`` to its default."""
    _is_ours = False
    """Whether only fencepost's own code runs. Results then need not wait for the other nodes' votes."""
    _room: Room | None = None
    """The latest measurement, if the machine keeps its disk from filling. Any thread may read it."""

    def _takes_room(self, proposal: bytes) -> bool:
        """Whether to refuse this proposal if the disk is nearly full."""
        return False

    @abstractmethod
    def _written(self) -> int:
        """A 64-bit hash of the rows that the latest ``apply`` or ``migrate`` wrote, or 0 if there are none."""

    @abstractmethod
    def _scan(self, table: str, after: bytes) -> tuple[int, tuple[str, bytes] | None]:
        """A 64-bit hash of one slice, and the arguments for the next. A pass begins with ``("", b"")``."""

    @abstractmethod
    def _notice_edit(self) -> bool:
        """Whether another program may have written to the file since the last call."""

    @abstractmethod
    def _verify(self, ends: Callable[[], bool]) -> None: ...

    @abstractmethod
    def _recording(self, bytes_max: int, *, migration: int = 0) -> AbstractContextManager[Recorder]:
        """Roll back all that is applied in this block, unless the recorder is told to keep it."""

    @abstractmethod
    def _end_trial(self) -> None:
        """Roll back a trial that was kept. Only a batch may follow a trial without this call."""

    @abstractmethod
    def _replay(self, context: ApplyContext, script: bytes) -> None: ...

    @abstractmethod
    def _replay_migration(self, context: ApplyContext, data: bytes) -> None: ...

    @abstractmethod
    def _inbox_for_copies(self) -> Inbox | None: ...

    @abstractmethod
    def _tidy(self, *, erases: bool) -> bool:
        """Do one short step of upkeep, and return whether more is to be done."""

    @abstractmethod
    def _file(self) -> FileFacts: ...

    @abstractmethod
    def _rewrite(self, index: int, ends: Callable[[], bool], alone: Callable[[], AbstractContextManager[None]]) -> None:
        """Replace the file by one without free pages. ``alone`` keeps queries out. Raises :class:`NotRewritten`."""
