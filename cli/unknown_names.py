"""Warns when the leader does not define a resource or effect.

A command with such a name is committed and waits, because a deployment may be about to define the name. But usually the
name is a typo.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from msgspec import UNSET

from ..base.errors import FencepostError
from ..base.settings import did_you_mean
from ..client.api import Client
from .app import Session, UsageProblem, in_background

if TYPE_CHECKING:
    from ..outbox.status import ResourceStatus

_LOOKUP_S = 2.0
"""The longest time for which looking up the names may delay a submission or the program's exit."""
_PATIENCE_S = 0.1
"""How long to wait before asking the leader whether it knows the resource and effect.

If the submitted command is executed within this time, its names are valid and the question is skipped.
"""


def confirm_at_terminal(session: Session, resource: str, effect: str) -> None:
    """On a terminal, ask before submitting to an unknown resource or effect.

    Raises :class:`UsageProblem` unless the user agrees.
    """
    if session.render.machine or not _interactive():
        return

    if problem := session.run(lambda client: _problem(client, resource, effect, _LOOKUP_S)):
        sys.stderr.write(f"{problem}\nSubmit anyway, to wait until it is defined? [y/N] ")
        sys.stderr.flush()
        if sys.stdin.readline().strip().lower() not in ("y", "yes"):
            raise UsageProblem("not confirmed; nothing was sent")


@asynccontextmanager
async def warning_if_unknown(
    session: Session, resource: str, effect: str, cancel: str, *, linger: bool
) -> AsyncIterator[None]:
    """Check the resource and effect names in the background while the ``async with`` block submits.

    ``cancel`` is the shell command that cancels what is submitted.

    With ``linger``, wait briefly for the check after the block ends. A submission that does not wait for execution may
    otherwise end before the warning is printed.
    """

    async def warn() -> None:
        await asyncio.sleep(0 if linger else _PATIENCE_S)
        if problem := await _problem(client, resource, effect, None):
            session.render.warning(problem)
            session.render.warning(f"commands wait until the name is defined; to cancel: {cancel}")

    async with session.client() as client, in_background(warn()) as task:
        yield
        if linger:
            await asyncio.wait([task], timeout=_LOOKUP_S)


async def _problem(client: Client, resource: str, effect: str, timeout_s: float | None) -> str:
    from ..api.status import GetStatus

    try:
        resources = (await client.ask(GetStatus(), timeout_s=timeout_s)).resources
    except FencepostError:
        return ""  # Stay silent: if the cluster is unreachable, the submission itself reports that.
    return unknown_name(resources, resource, effect)


def unknown_name(resources: Mapping[str, ResourceStatus], resource: str, effect: str) -> str:
    """Says which of the two names the leader lacks. Empty if it has both."""
    if resource not in resources:
        return f"the leader has no resource {resource!r}{_hint(resource, list(resources))}"
    effects = resources[resource].effects
    if effects is UNSET or effect in effects:
        return ""
    return f"resource {resource!r} has no effect {effect!r}{_hint(effect, effects)}"


def _hint(name: str, known: list[str]) -> str:
    return did_you_mean(name, known) or f" (it has {', '.join(known) or 'none'})"


def _interactive() -> bool:
    """Whether a prompt is possible. A background job would be stopped if it read from the terminal."""
    try:
        return sys.stderr.isatty() and os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    except OSError, ValueError, AttributeError:
        # stdin is not the controlling terminal. Job control therefore cannot suspend this process for reading from it.
        return sys.stdin is not None and sys.stdin.isatty()
