"""The careless releases of the store, and the processes that run them under a supervisor.

A release is a real change of the source, because nodes tell their builds apart by it.
"""

import os
import subprocess
import sys
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ....api.proposals.envelope import NOT_REPLAYED
from ....base.errors import CheckFailed
from ....base.redaction import class_in
from . import serving, store
from .programs import Programs
from .serving import TOO_OLD

GAVE_WAY = "state_differs"
"""The event that a node logs when it finds its state wrong."""
_APPLY = '    db.execute("UPDATE counter'
_PROPOSE = "        try:\n            applied"


def _before(anchor: str, lines: str) -> tuple[str, str]:
    return anchor, lines + anchor


EDITS = {
    "correction": [('{"piece": 1}', '{"piece": 1, "dozen": 12}')],
    "bad_migration": [
        _before("    # A snapshot may", '    db.execute("CREATE UNIQUE INDEX one ON journal (value % 2)")\n')
    ],
    "logic": [("* 1.5, 2)", "* 2.5, 2)")],
    # Both novelties carry the value negated, so a node that overlooks one stores a value that nobody has written.
    "kind": [
        _before("def get(", "class Negated(Change):\n    pass\n\n\n"),
        ("command: Change", "command: Change | Negated"),
        _before(_APPLY, "    if isinstance(command, Negated):\n        command.value *= -1\n"),
        _before(
            _PROPOSE,
            '        if request.get("uses") == "kind":\n'
            '            command = Negated(**request["change"] | {"value": -command.value})\n',
        ),
    ],
    "field": [
        # Otherwise a retry that crosses this release is encoded anew, and raises OperationIdReused.
        ("tag=True", "tag=True, omit_defaults=True"),
        ("    unit: str\n", "    unit: str\n    sign: int = 1\n"),
        _before(_APPLY, "    command.value *= command.sign\n"),
        _before(
            _PROPOSE,
            '        if request.get("uses") == "field":\n'
            "            command.value, command.sign = -command.value, -1\n",
        ),
    ],
}
"""For each change of the program, the pieces of ``store.py`` that it replaces, and their new text."""


def source_with(changes: Iterable[str]) -> str:
    source = Path(store.__file__).read_text(encoding="utf-8").replace("from .serving", f"from {serving.__name__}")
    for old, new in (edit for change in sorted(changes) for edit in EDITS.get(change, ())):
        if source.count(old) != 1:
            raise CheckFailed(f"store.py does not have {old!r} exactly once")
        source = source.replace(old, new)
    return source


@dataclass(frozen=True, order=True, slots=True)
class Sqlite:
    """A version of SQLite. ``library`` is the file to preload, or empty for the one that Python has."""

    version: tuple[int, ...]
    library: str
    prices: tuple[str, ...]

    @classmethod
    def load(cls, library: str) -> Sqlite:
        price = f"sqlite3.connect(':memory:').execute('SELECT {store.PRICE}', [n]).fetchone()[0]"
        source = f"import sqlite3; print(sqlite3.sqlite_version, *({price} for n in range(100)))"
        library = library and str(Path(library).absolute())
        output = subprocess.check_output([sys.executable, "-c", source], env=os.environ | _preload(library), text=True)
        version, *prices = output.split()
        return cls(tuple(map(int, version.split("."))), library, tuple(prices))

    def __str__(self) -> str:
        return ".".join(map(str, self.version))


def _preload(library: str) -> dict[str, str]:
    return {"LD_PRELOAD": library or os.environ.get("LD_PRELOAD", "")}


class Deployment(Programs):
    """Starts each node with its ``changes``, and starts it again whenever it ends by itself.

    Besides those of ``EDITS``, the change "migration" is the store's second version, and "sqlite" the second library.
    """

    def __init__(self, folder: Path, libraries: tuple[str, str], prelude: str) -> None:
        super().__init__(folder, "store", prelude=prelude, snapshot_entries=100)
        self.changes = dict.fromkeys(self.nodes, frozenset[str]())
        self.restarts: Counter[str] = Counter()
        self.outdated: set[str] = set()
        """The nodes that have a reason to stop, because the cluster has left their program behind."""
        self._libraries, self._path = libraries, self.environment["PYTHONPATH"]
        self._stops: list[str] = []

    def start(self, *nodes: str) -> None:
        for node in nodes or self.nodes:
            changes = self.changes[node]
            release = self.folder / "-".join(["release", *sorted(changes & EDITS.keys())])
            if not release.exists():
                release.mkdir()
                (release / "store.py").write_text(source_with(changes), encoding="utf-8")
            self.releases[node] = 2 if "migration" in changes else 1
            self.environment["PYTHONPATH"] = os.pathsep.join([str(release), self._path])
            self.environment |= _preload(self._libraries["sqlite" in changes])
            super().start(node)

    def differences(self, *nodes: str) -> int:
        """How often these nodes, by default all, have found their state wrong, or could not replay the leader's SQL."""
        failures = [each for each in self.events("apply_failed", *nodes) if each["error"] == class_in(NOT_REPLAYED)]
        return len(self.events(GAVE_WAY, *nodes) + failures)

    def errors(self) -> list[str]:
        return self._stops + super().errors()

    def _is_expected(self, error: dict[str, Any]) -> bool:
        if error["event"] in ("apply_failed", "apply_raised"):
            # Only a node that has run the program logs the line that raised.
            line = {"KeyError": "UNITS[", "IntegrityError": "INDEX one", class_in(NOT_REPLAYED): ""}.get(error["error"])
            return line is not None and line in error.get("exception", line)
        if error["event"] == "needs_attention":
            return error["cause"] in ("abandoned", "migration-failed", "node-stalled", "overruled")
        return error["event"] in (GAVE_WAY, "applying_stalled", TOO_OLD)

    def _check_running(self) -> None:
        for node in sorted(self._should_run - set(self.running())):
            if node not in self.outdated:
                self._stops.append(f"{node} ended by itself: {self.last_line(node)}")
            self.restarts[node] += 1
            self.start(node)
