"""The Redis commands that an effect sends. Their templates are checked once, and filled from each payload."""

import base64
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from ...base.field_kinds import FieldKinds
from ...base.settings import setting
from ...base.values import encode
from ...outbox.resource import Attempt
from ...outbox.state.codec import OMITTED_RESULT
from ..common.errors import unusable
from ..common.outcomes import RESULT_BYTES_MAX
from ..common.shared_settings import word_lists
from ..common.templates.escaping import Document
from ..common.templates.template import NotBindable, Values, field_kinds
from .numbers import check_finite
from .script import KEY_PREFIX, READS, undo_commands, unpack

COMMANDS = frozenset(
    {
        *("SET", "SETNX", "SETEX", "PSETEX", "GETSET", "GETDEL", "APPEND", "SETRANGE", "SETBIT"),
        *("INCR", "INCRBY", "INCRBYFLOAT", "DECR", "DECRBY"),
        *("HSET", "HSETNX", "HINCRBY", "HINCRBYFLOAT", "HDEL"),
        *("LPUSH", "RPUSH", "LPUSHX", "RPUSHX", "LPOP", "RPOP", "LREM", "LSET", "LTRIM", "LINSERT"),
        *("SADD", "SREM", "SPOP", "ZADD", "ZINCRBY", "ZREM", "ZPOPMIN", "ZPOPMAX"),
        *("ZREMRANGEBYSCORE", "ZREMRANGEBYRANK", "XADD", "XDEL", "XTRIM", "PFADD", "GEOADD"),
        *("EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT", "PERSIST", "DEL", "UNLINK"),
        *READS,
    }
)
"""The Redis commands that an effect may use. Each has one key, its first argument, so the script can undo it."""

_ONE_KEY_ONLY = frozenset({"DEL", "UNLINK", "EXISTS"})


@dataclass(frozen=True, slots=True)
class RedisEffect:
    """An effect's Redis commands, as templates: ``[("HINCRBY", "account:{account}", "cents", "{cents}")]``."""

    commands: Sequence[Sequence[str]] = setting(
        "commands",
        word_lists("command", '[["INCRBY", "cents", "{cents}"]]'),
        "commands of one key each, applied atomically; {names} are fields of the payload",
    )


class Template:
    """Builds the Redis commands of one effect. Raises :class:`ConfigurationError` if they can never work."""

    def __init__(self, resource: str, effect: str, commands: Sequence[Sequence[str]]) -> None:
        self._error = partial(unusable, resource, effect, "commands are")
        if not commands:
            raise self._error("there is no command")
        self._commands = [self._parse(words) for words in commands]
        self._written = commands
        self.lengths = [(words[0].upper(), len(words)) for words in commands]
        """The name of each Redis command, and its number of words, which no payload changes."""
        self.undo_commands = {needed for words in commands[:-1] for needed in undo_commands(words[0].upper())}
        """The Redis commands that the server must allow, so that a failed effect can be rolled back."""

    def _parse(self, words: Sequence[str]) -> list[Document]:
        shown = " ".join(words)
        name = words[0].upper() if words else ""
        if name not in COMMANDS:
            raise self._error(f"{name or 'an empty one'} is not a supported single-key command: {shown!r}")
        if len(words) < 2 or (name in _ONE_KEY_ONLY and len(words) != 2):
            raise self._error(f"{name} takes one key here: {shown!r}")
        try:
            return [Document(word) for word in (name, *words[1:])]
        except ValueError as error:
            raise self._error(f"{shown!r}: {error}") from error

    def misfit(self, arities: Mapping[str, int]) -> str:
        """Names a Redis command that has the wrong number of arguments. Empty if there is none."""
        for name, length in self.lengths:
            arity = arities.get(name, length)
            if length < abs(arity) or length > arity > 0:
                needed = f"{'at least ' * (arity < 0)}{abs(arity) - 1} argument{'s' * (abs(arity) != 2)}"
                return f"{name} needs {needed}, but has {length - 1}"
        return ""

    def field_kinds(self) -> FieldKinds:
        return field_kinds(*(word for command in self._commands for word in command))

    def bind(self, attempt: Attempt) -> list[list[bytes]]:
        """Fill in the Redis commands from the payload. Raises :class:`NotBindable`, naming what is missing."""
        values = Values(attempt)
        filled = [[word.bytes(values) for word in command] for command in self._commands]
        for command, written in zip(filled, self._written, strict=True):
            check_finite(command, written)
            if command[1].startswith(KEY_PREFIX):
                raise NotBindable(f"the key {command[1].decode(errors='replace')!r} is one of fencepost's own")
        return filled


def result_json(packed: bytes) -> bytes:
    """The replies as ``{"replies": [...]}``, or ``null`` if they are too large."""
    if not packed:
        return OMITTED_RESULT
    result = encode({"replies": _text(unpack(packed))})
    return result if len(result) <= RESULT_BYTES_MAX else OMITTED_RESULT


def _text(reply: Any) -> Any:
    if isinstance(reply, list):
        return [_text(each) for each in reply]
    if isinstance(reply, dict):
        return int(reply[b"integer"])
    if isinstance(reply, bytes):
        try:
            return reply.decode()
        except UnicodeDecodeError:
            return {"base64": base64.b64encode(reply).decode()}
    # Lua represents a nil reply as false.
    return None if reply is False else reply
