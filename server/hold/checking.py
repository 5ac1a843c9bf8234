"""Finds out whether a held cluster may take over a source. Runs on the relays' thread, and writes nothing.

Unlike a drill, a held cluster is meant for the database that its backup knows. That database has other users, and the
sessions of the old cluster may linger there. So the check looks only for a cluster that is using this source.
"""

from typing import NamedTuple

from ...api.hold import SourceCheck
from ...base.errors import ConfigurationError
from ...outbox.dispatch.calls.batch import text_of
from ...outbox.dispatch.calls.timeouts import bounded
from ...outbox.sighting import READS, Sighting
from ...sources.agreement.comparison import rows_taken_since
from ...sources.agreement.events import source_key
from ...sources.agreement.messages import Messages
from ...sources.coordinator import Source
from ...sources.ownership import check_claim
from ...sources.settings import as_source
from ...sources.table import SourceState, Table
from ..drill.permits import Part
from ..drill.watching import longest_watch_s, watch


class Checked(NamedTuple):
    check: SourceCheck
    is_unknown: bool = False
    """Whether the only obstacle is that the source cannot be checked. The operator may overrule that."""
    is_readable: bool = True
    database: str = ""


async def check_source(name: str, source: Source, messages: Messages) -> Checked:
    check, table = SourceCheck(name, bool(source.keep_ns)), source.connect()
    try:
        with as_source(name):
            async with bounded(longest_watch_s(table.poll_s), f"source {name!r}"):
                seen = await _watch(name, table)
                state = await table.look()  # This comes last, or the watch would count it as another cluster's read.
                check.keep_rows &= state.can_keep
                since = messages.log.record(source_key(name)).issued
                kept = await table.count_kept(since) if check.keep_rows else 0
    except Exception as error:  # After any failure, the operator is told how to release without this check.
        remedy = getattr(error, "next_step", "") or "check its settings"
        return _unchecked(check, text_of(error), remedy)._replace(is_readable=False)
    finally:
        await table.close()
    if state.stamp.history:
        taken = rows_taken_since(messages.log, name, state.stamp)
        check.gone_further, check.rows_taken = taken is not None, taken or 0
        # A restore cannot rely on the kept rows if some were pruned, or were taken before any were kept.
        check.keep_rows &= kept >= check.rows_taken
    check.in_use = bool(seen.user) if seen.shows_users else None
    if check.in_use:
        check.obstacle = f"another cluster is at work on source {name!r}: {seen.user}"
        check.remedy = "stop that cluster if this one is to replace it; otherwise stop this one"
    elif not _is_claim_in_the_way(check, state, messages) and check.in_use is None:
        why = f"it is used by {seen.user}" if seen.user else "only Linux shows who uses a SQLite file"
        return _unchecked(check, why, "")._replace(database=seen.database)
    return Checked(check, database=seen.database)


async def _watch(name: str, table: Table) -> Sighting:
    """Watch the source for a while. The result has a ``user`` only if another cluster is, or may be, using it."""
    # This call also keeps a drill from mistaking this connection for that of a live cluster.
    seen = await table.sight(watch=False)

    async def sight() -> Sighting:
        reads = await table.reads()
        return await table.sight(watch=True) if reads is None else seen._replace(progress=f"{READS}{reads}")

    return await watch(Part("source", name), sight, table.poll_s)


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
