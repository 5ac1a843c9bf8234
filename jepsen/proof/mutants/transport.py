"""Bugs in the framing and encoding of messages, and in the handshake."""

from ....server.history import HistoryKeeper
from ....storage.backup import restore
from ....transport.wire import codec
from ....transport.wire.framing import FrameDecoder
from ....transport.wire.history import History
from .mutant import mutants_of

_mutant = mutants_of("transport")


MUTANTS = (
    _mutant(
        "the checksum of a frame is not compared",
        FrameDecoder._cut,
        "if _crc_extend(_crc_of(data[start : start + _CHECKED_BYTES]), body) != checksum:",
        "if False:",
    ),
    _mutant(
        "the lowest bit of a term is lost on the wire",
        codec.encode_message,
        "_encode(message)",
        "_encode(message._replace(term=message.term & ~1) if hasattr(message, 'term') else message)",
    ),
    _mutant("a wiped node ignores that a member disowns it", History._exclude, "if not self.excluded:", "if False:"),
    _mutant(
        "a node forgets its exclusion when it restarts",
        HistoryKeeper._changed,
        "record_history(history.origin, history.excluded)",
        "record_history(history.origin, '')",
    ),
    _mutant("origins are not compared", History.other_origin, "origin != self.origin", "False"),
    _mutant("a restore does not record its backup", restore.restore_directory, "_origin(file.label)", "''"),
)
