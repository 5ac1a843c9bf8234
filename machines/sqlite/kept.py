"""Keeps a trial's transaction open, so that the leader need not run the same SQL again (docs/contributing/machines.md).

The open transaction always equals the replay of the kept scripts, in their order, on the committed state.
"""

from ..engine import Recorder
from .recording import Recording
from .writer import Writer
from .written import MODULUS

_SCHEMA_VERSION = "PRAGMA schema_version -- internal"


class KeptTrial(Recording, Recorder):
    """It is kept only if its replay cannot fail. A leader would otherwise have to give way for a program's mistake."""

    def __init__(self, db: Writer, bytes_max: int, fingerprint: bytes) -> None:
        super().__init__(db, bytes_max, fingerprint)
        self._schema_version = db.own(_SCHEMA_VERSION).fetchall()
        self._scripts: list[tuple[bytes, int]] = []
        """The script of each proposal that has had an effect, and the hash of its rows."""
        self._holds_failure, self._matched = False, 0
        self.time_ns: int | None = None
        """The time that the scripts have seen; None unless the trial is kept."""
        db.has_called_out = False

    def __call__(self, *, has_effect: bool = True) -> bytes:
        has_failure, script = self._has_failure, self.take()
        if has_effect:
            self._holds_failure |= has_failure
            self._scripts.append((script, self._db.row_sum % MODULUS))
        return script

    def keep(self, time_ns: int) -> None:
        db = self._db
        is_plain = not (self._holds_failure or db.has_called_out or db.has_extension)
        if is_plain and self._scripts and db.own(_SCHEMA_VERSION).fetchall() == self._schema_version:
            self.time_ns = time_ns

    def matches(self, script: bytes, time_ns: int) -> bool:
        """Whether this script is the next one that the transaction holds. It then counts as replayed."""
        if self.is_complete or self._scripts[self._matched][0] != script or self.time_ns != time_ns:
            return False
        self._db.row_sum = self._scripts[self._matched][1]
        self._matched += 1
        return True

    @property
    def is_complete(self) -> bool:
        return self._matched == len(self._scripts)
