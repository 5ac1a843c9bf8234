"""Lets the relays of a drill reach only the tables that are allowed."""

from collections.abc import Callable
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, cast

from ...sources.coordinator import Source
from ...sources.table import Table
from .permits import Drill, Part


class GuardedConnect:
    """Replaces ``Source.connect``. In a drill, its tables check their permit; otherwise they are returned as is."""

    def __init__(self, drill: Drill, name: str, connect: Callable[[], Table]) -> None:
        self.drill = drill
        self.part = Part("source", name)
        self._connect = connect

    def __call__(self) -> Table:
        return cast(Table, _GuardedTable(self, self._connect())) if self.drill.is_on else self._connect()


def guarded(drill: Drill, name: str, source: Source) -> Source:
    return source._replace(connect=GuardedConnect(drill, name, source.connect))


class _GuardedTable:
    """Checks the permit before its first use, and after every failure, since the next use may reconnect.

    To the relay, a source that is not allowed is unavailable.
    """

    def __init__(self, connect: GuardedConnect, table: Table) -> None:
        self._check = partial(connect.drill.check, connect.part, connect, partial(table.sight, watch=False))
        self._table = table
        self._is_checked = False

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._table, name)
        is_guarded = iscoroutinefunction(member) and name not in ("sight", "close")
        return partial(self._call, member, name == "claim") if is_guarded else member

    async def _call(self, method: Callable[..., Any], claims: bool, /, *arguments: Any, **named: Any) -> Any:
        is_checked, self._is_checked = self._is_checked, False
        if claims or not is_checked:
            await self._check()
        result = await method(*arguments, **named)
        self._is_checked = True
        return result
