"""A hash of every event of a run, and its last events, formatted on demand::

    1234.567890  n2  leader t7 vote n2 log 120:7 durable 118 commit 117   <event>
                     -> <effect>

The columns are milliseconds since the start, the node, and its state after the event: role, term, vote, last log
index and term, durable index and commit index. The state is omitted if the step wrote nothing, applied nothing and
changed no role. Other lines show faults, process starts and exits, logged warnings and resource calls.
"""

import hashlib
from array import array
from collections import deque
from typing import get_args

from ...raft.core.events import Actions, Event
from ...raft.core.state import RaftState

LINES = 200
HASH_AFTER = 4096
"""Numbers are buffered, and added to the run's hash once this many have accumulated."""

_KINDS: dict[type, int] = {kind: number for number, kind in enumerate(get_args(Event), 1)}


class Trace:
    def __init__(self) -> None:
        self._lines: deque[tuple[int, str, tuple[object, ...], Actions | None]] = deque(maxlen=LINES)
        self._keep = self._lines.append
        self._numbers: list[int] = []
        self._hash = hashlib.blake2b(digest_size=16)

    def mix(self, *numbers: int) -> None:
        """Add 64-bit integers to the hash."""
        self._numbers += numbers
        if len(self._numbers) >= HASH_AFTER:
            self._flush()

    def _flush(self) -> None:
        numbers = self._numbers
        self._hash.update(array("q", numbers).tobytes())
        numbers.clear()

    def digest(self) -> str:
        """The hash of everything so far, 32 hexadecimal digits."""
        self._flush()
        return self._hash.hexdigest()

    def step(self, now_ns: int, number: int, raft: RaftState, event: Event, actions: Actions | None) -> None:
        """Record a step of node ``number``'s Raft core. ``actions`` holds the step's outputs, or is None if the step
        raised.
        """
        self.mix(now_ns, number, _KINDS[type(event)], raft.current_term, raft.commit_index)
        state = ""
        # Most steps are heartbeats, which leave the state unchanged, so their trace lines omit the state.
        if actions is None or actions.persist or actions.apply_to or actions.role_changes:
            state = (
                f"{raft.role.value} t{raft.current_term} vote {raft.voted_for or '-'} "
                f"log {raft.log.last_index}:{raft.log.last_term} "
                f"durable {raft.durable_index} commit {raft.commit_index}"
            )
        self._keep((now_ns, raft.node_id, (state.ljust(68), event), actions))

    def tell(self, now_ns: int, name: str, *what: object) -> None:
        """Add a line to the trace, without including it in the run's hash."""
        self._keep((now_ns, name, what, None))

    def note(self, now_ns: int, name: str, *what: object) -> None:
        """Add a line to the trace and to the run's hash. The text must be deterministic."""
        self._keep((now_ns, name, what, None))
        text = f"{name} {what}" if len(what) != 1 else f"{name} {what[0]}"
        self._hash.update(b"%d %s" % (now_ns, text.encode()))

    def story(self) -> str:
        """The last events, oldest first."""
        lines: list[str] = []
        for now_ns, name, words, actions in self._lines:
            lines.append(f"{now_ns / 1e6:13.6f}  {name:4} {' '.join(map(str, words))}")
            if actions is not None:
                lines += [f"{'':20}-> {what}" for what in _describe(actions)]
        return "\n".join(lines)


def _describe(actions: Actions) -> list[object]:
    """The non-empty outputs of a core step, in the order in which the node carries them out."""
    others = {name: getattr(actions, name) for name in actions.__slots__ if name not in ("persist", "sends")}
    return [*actions.persist, *actions.sends, *(f"{name}: {value}" for name, value in others.items() if value)]
