"""What this program's state machine can do: its version, and the kinds of command that it decodes."""

from __future__ import annotations

from typing import Any

import msgspec

from ....base.errors import ConfigurationError, MachineTooOld
from ....base.logs import get_logger
from ..codec import Codec, fields_of
from ..protocols import takes_context
from .envelope import decode_envelope

_LOG = get_logger("fencepost.embedding")

MACHINE_VERSION_MAX = 10_000
"""``migrate`` is called for every version on the way, so a date cannot serve as a version."""
KINDS_BYTES_MAX = 8 << 10
"""The most that the names of the kinds may add to a handshake. If they are longer, none is announced."""


class Program:
    def __init__(self, machine: Any, commands: Codec[Any]) -> None:
        """Raises :class:`ConfigurationError` for an invalid ``machine_version``."""
        self._commands = commands
        self.version = _declared_version(machine)
        tags = fields.tags if (fields := fields_of(commands)) else ()
        self.kinds = tags if len(msgspec.msgpack.encode(tags)) <= KINDS_BYTES_MAX else ()
        """The tags of the command's type. Empty if the type does not tell the kinds."""

    def kind_of(self, proposal: bytes) -> str | None:
        """The kind of a checked proposal."""
        command = envelope.command if (envelope := decode_envelope(proposal)) else None
        value = None if command is None else self._commands.decode(command)
        return str(value.__struct_config__.tag) if isinstance(value, msgspec.Struct) else None

    def require(self, version: int, holder: str) -> None:
        """Raise :class:`MachineTooOld` unless this program has ``version``, which was found in ``holder``."""
        if version > self.version:
            raise MachineTooOld(
                f"{holder} has version {version} of the state machine, and this program has version {self.version}",
                next_step=f"start this node with a program whose machine_version is at least {version}",
            )


def _declared_version(machine: Any) -> int:
    name = type(machine).__name__
    if not takes_context(machine):
        # This form of ``apply`` is older than versions, so its class may use the attribute for something else.
        if hasattr(type(machine), "machine_version"):
            _LOG.warning("machine_version_ignored", machine=name, next_step="define apply(self, context, command)")
        return 1
    version = getattr(machine, "machine_version", 1)
    if not isinstance(version, int) or not 1 <= version <= MACHINE_VERSION_MAX:
        raise ConfigurationError(
            f"{name}.machine_version must be a whole number from 1 to {MACHINE_VERSION_MAX}, not {version!r}",
            next_step="begin with 1, and add 1 for each change",
        )
    return int(version)
