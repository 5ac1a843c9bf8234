"""The SQL statements of a PostgreSQL resource. Their parameters are filled from payload fields of the same name."""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import repeat
from typing import Any

from ...base.errors import ConfigurationError
from ...base.field_kinds import FieldKinds
from ...base.settings import SQL, setting
from ...outbox.resource import Attempt
from ..common.errors import unusable
from ..common.sql.named_parameters import number_parameters
from ..common.sql.values import field_kinds, optional_in, parameters_of, result_keys, result_of
from .connection import Session
from .conversions import conversions_of, edits_text, expected_texts
from .errors import Cause, cause_of
from .plans import ScaleProbe, plan_of, targets_of
from .run import Runs
from .tables import SCHEMA_NAME
from .values import Type, fit, is_text, kind_of, type_of

_STATEMENTS = ("INSERT", "UPDATE", "DELETE", "MERGE", "SELECT", "WITH")
_PARAMETER = re.compile(r"(?:parameter|query argument) \$(\d+)")


@dataclass(frozen=True, slots=True)
class PostgresEffect:
    """One effect: a statement with named parameters, ``INSERT INTO entries VALUES (:account, :cents)``."""

    sql: str = setting("sql", SQL, "one statement; :names are fields of the payload")


class Statement:
    """An effect's statement, prepared on one connection. Raises :class:`ConfigurationError` for unusable SQL."""

    def __init__(self, resource: str, effect: str, sql: str) -> None:
        self.resource = resource
        self.effect = effect
        try:
            numbered = number_parameters(sql.removeprefix("\ufeff"))
        except ValueError as error:
            raise unusable(resource, effect, "SQL is", error, sql.strip()) from error
        self.sql = numbered.sql
        self._names, self._optional = numbered.names, optional_in(sql)
        self.identifiers = numbered.identifiers
        self._prepared: Any = None
        self._types: list[Type] = []
        self._keys: list[str] = []
        self.problem: Exception | None = None
        """The error with which the server last refused to prepare the statement. Locks and timeouts do not count."""
        self.runs = Runs(numbered)
        """The form of this statement that executes many attempts in one round trip."""
        if not numbered.words or numbered.words[0].upper() not in _STATEMENTS:
            # Any other statement could end the transaction that the effect shares with the fence check.
            raise self.error(f"it must be one statement that starts with {', '.join(_STATEMENTS)}")
        if SCHEMA_NAME in numbered.words:
            raise self.error(f"it names {SCHEMA_NAME}, the schema of the fence")

    def error(self, why: object) -> ConfigurationError:
        return unusable(self.resource, self.effect, "SQL is", why, self.sql.strip())

    def explain(self, error: Exception) -> str:
        """The error's message, with the name of the parameter that caused the error."""
        if type(error).__name__ == "UnsupportedClientFeatureError":
            return f"{error.args[0]}; pass it as a string (:name::text::type), or return it with to_jsonb()"
        found = _PARAMETER.search(getattr(error, "context", None) or str(error))
        return self.naming(int(found[1]) if found else 0, str(error))

    def naming(self, number: int, message: str) -> str:
        """The message, prefixed with the name of the parameter ``$number`` if the statement has that parameter."""
        return f"{self._names[number - 1]!r}: {message}" if 0 < number <= len(self._names) else message

    @property
    def is_prepared(self) -> bool:
        return self._prepared is not None

    async def _prepare(self, connection: Session) -> None:
        """Ask the server for the current types of parameters and columns. Raises its errors."""
        self._prepared = None
        self.runs.forget()
        prepared = await connection.prepare(self.sql)
        self._types = [await type_of(connection, kind.oid, kind.name) for kind in prepared.get_parameters()]
        self._keys = result_keys([column.name for column in prepared.get_attributes()])
        self._prepared = prepared

    async def describe(self, connection: Session) -> Exception | None:
        """Learn each parameter's type, and whether a column would round it. Returns the server's error, if any."""
        if error := await connection.in_savepoint(self._prepare, connection):
            self.problem = self.problem if cause_of(error) is Cause.CONTENTION else error
            return error
        self.problem = None
        for index, wanted in enumerate(self._types):
            cast = rf"(\${index + 1}\s*::\s*|cast\s*\(\s*\${index + 1}\s+as\s+)"
            rounded = rf"(round|trunc)\s*\(\s*(cast\s*\(\s*)?\${index + 1}\b|{cast}\w+\s*\("
            if re.search(rf"{cast}(date|real|float[48]?|double)\b", self.sql, re.IGNORECASE):
                self._types[index] = wanted.throughout(cast=True)
            elif wanted.name in ("numeric", "numeric[]") and not re.search(rounded, self.sql, re.IGNORECASE):
                await connection.in_savepoint(self._find_scale, connection, index)
        for number, name in dict.fromkeys(conversions_of(self.sql)):
            if 0 < number <= len(self._types) and is_text(self._types[number - 1]) and name.lower() != "text":
                await connection.in_savepoint(self._note_conversion, connection, number, name)
        return None

    async def _note_conversion(self, connection: Session, number: int, name: str) -> None:
        if oid := await connection.fetchval("SELECT to_regtype($1)::oid", name):
            wanted = self._types[number - 1]
            converted_to = (*wanted.converted_to, await type_of(connection, oid))
            expected = expected_texts(self.sql, number)
            self._types[number - 1] = wanted.throughout(converted_to=converted_to, expected=expected)

    async def _find_scale(self, connection: Session, index: int) -> None:
        wanted = self._types[index]
        scale = await ScaleProbe(connection, len(self._names), index + 1, wanted.name).scale(self.sql)
        if scale is not None:
            self._types[index] = wanted.throughout(scale=scale)

    async def targets(self, connection: Any) -> set[tuple[str, str]]:
        """The tables that the statement modifies directly, not through triggers or functions. Raises server errors."""
        return targets_of(await plan_of(connection, self.sql, [None] * len(self._names)))

    def field_kinds(self) -> FieldKinds:
        """Any thread may call this."""
        kinds = [kind_of(each, is_edited=edits_text(self.sql)) for each in self._types]
        return field_kinds(zip(self._names, kinds or repeat("unknown"), strict=False))

    def bind(self, attempt: Attempt) -> list[Any]:
        """The values of ``$1``, ``$2`` … Raises :class:`NotBindable`, naming what is missing or does not fit."""
        return _bind(self._names, self._optional, self._types, attempt)

    def binder(self) -> Callable[[Attempt], list[Any]]:
        """A version of :meth:`bind` that can run on another thread.

        Until the server has reported the parameter types, it only checks that the payload has the fields.
        """
        if self.is_prepared:
            return partial(_bind, self._names, self._optional, tuple(self._types))
        return lambda attempt: list(
            parameters_of(self._names, self._optional, attempt, lambda _, value: value).values()
        )

    async def run(self, connection: Session, values: Sequence[list[Any]]) -> list[bytes]:
        """Execute the statement once per set of values, in one round trip.

        Each result is the returned rows as JSON, or ``{"rows": count}``.
        """
        if len(values) > 1:
            await self.runs.prepare(connection)
            found = await self.runs.send(values)
            return [result_of(rows) if self._keys else b'{"rows":%d}' % len(rows) for rows in found]
        rows = await self._prepared.fetch(*values[0])
        if self._keys:
            return [result_of([dict(zip(self._keys, row, strict=False)) for row in rows])]
        count = self._prepared.get_statusmsg().rpartition(" ")[2]
        return [b'{"rows":%d}' % int(count if count.isdigit() else 0)]


def _bind(names: Sequence[str], optional: set[str], types: Sequence[Type], attempt: Attempt) -> list[Any]:
    wanted = iter(types)
    return list(parameters_of(names, optional, attempt, lambda name, value: fit(name, value, next(wanted))).values())
