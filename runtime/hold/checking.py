"""Finds out whether a held cluster may take over a source. Runs on the relays' thread, and writes nothing.

Unlike a drill, a held cluster is meant for the database that its backup knows. That database has other users, and the
sessions of the old cluster may linger there. So only work on this very source counts.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import NamedTuple

from ...api.hold import SourceCheck
from ...base.errors import ConfigurationError
from ...outbox.dispatch.calls.batch import text_of
from ...outbox.dispatch.calls.timeouts import ANSWER_TIMEOUT_S, bounded
from ...outbox.sighting import Sighting
from ..drill.allowing import PAUSE_S, WATCH_S, watch
from ..drill.permits import Part
from ..sources.agreement.comparison import rows_taken_since
from ..sources.agreement.messages import Messages
from ..sources.coordinator import Source
from ..sources.ownership import check_claim
from ..sources.settings import as_source
from ..sources.table import SourceState, Table

APART_S = 0.75
"""Two rises of the count of reads that are closer together may come from the same moment."""
POLL_MAX_S = 20.0
"""A longer ``poll`` does not make the watch longer."""


class Checked(NamedTuple):
    check: SourceCheck
    is_unknown: bool = False
    """Whether the only obstacle is that the source cannot be checked. The operator may overrule that."""
    is_readable: bool = True


async def check_source(name: str, source: Source, messages: Messages) -> Checked:
    check, table = SourceCheck(name, bool(source.keep_ns)), source.connect()
    watch_s = WATCH_S + min(table.poll_s, POLL_MAX_S)
    try:
        with as_source(name):
            async with bounded(2 * watch_s + ANSWER_TIMEOUT_S, f"source {name!r}"):
                seen = await _watch(name, table, watch_s)
                state = await table.look()  # This comes last, because it counts as a read.
    except Exception as error:  # Whatever the cause, the operator needs the way out.
        remedy = getattr(error, "next_step", "") or "check its settings"
        return _unchecked(check, text_of(error), remedy)._replace(is_readable=False)
    finally:
        await table.close()
    if state.stamp and state.stamp.history:
        taken = rows_taken_since(messages.log, name, state.stamp)
        check.gone_further, check.rows_taken = taken is not None, taken or 0
    check.in_use = bool(seen.user) if seen.shows_users else None
    if check.in_use:
        check.obstacle = f"another cluster is at work on source {name!r}: {seen.user}"
        check.remedy = "stop that cluster if this one is to replace it; otherwise stop this one"
    elif not _is_claim_in_the_way(check, state, messages) and check.in_use is None:
        why = f"it is used by {seen.user}" if seen.user else "only Linux shows who uses a SQLite file"
        return _unchecked(check, why, "")
    return Checked(check)


async def _watch(name: str, table: Table, seconds: float) -> Sighting:
    """The result has a ``user`` only if that is at work, or may be."""
    seen = await table.sight(watch=False)  # This also keeps a drill from taking this connection for a living cluster's.
    if (reads := await table.reads()) is None:
        return await watch(Part("source", name), partial(table.sight, watch=True))
    is_read = await _goes_on_reading(table, reads, seconds)
    return seen._replace(user="its table was read again and again while it was watched" if is_read else "")


async def _goes_on_reading(table: Table, reads: int | None, seconds: float) -> bool:
    """PostgreSQL counts a read up to ten seconds late. So a single rise of the count may come from a cluster that has
    stopped since, or from an earlier check.
    """
    time = asyncio.get_running_loop().time
    until, risen_at = time() + seconds, 0.0
    while time() < until:
        await asyncio.sleep(PAUSE_S)
        before, reads = reads, await table.reads()
        if reads != before and not risen_at:
            risen_at, until = time(), time() + seconds
        elif reads != before and time() >= risen_at + APART_S:
            return True
    return False


def _is_claim_in_the_way(check: SourceCheck, state: SourceState, messages: Messages) -> bool:
    """Whether the table's claim would stop the released cluster. If so, this fills in the obstacle."""
    own, owner = messages.log.owner, state.owner
    if owner and owner.cluster == own.cluster and owner.incarnation >= own.incarnation:
        check.obstacle = f"source {check.name!r} has been claimed by another cluster of incarnation {owner.incarnation}"
        check.remedy = messages.begin_anew(owner.incarnation + 1)
        return True
    try:
        check_claim(check.name, state, own, messages.data_dir)
    except ConfigurationError as error:
        check.obstacle, check.remedy = error.message, error.next_step
    return bool(check.obstacle)


def _unchecked(check: SourceCheck, why: str, remedy: str) -> Checked:
    check.obstacle = f"source {check.name!r} cannot be checked: {why.removeprefix(f'source {check.name!r}: ')}"
    check.remedy = remedy
    return Checked(check, is_unknown=True)
