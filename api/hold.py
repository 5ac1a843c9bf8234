"""The admin method that releases a held cluster, or shows what a release would start."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ..base.principal import Principal
from .method import Timed, change

LISTED_MAX = 10_000


class SourceCheck(Struct):
    """What a held cluster has seen of a source. A field is null if that could not be found out.

    `gone_further` says whether another cluster has used the source since the backup, and `rows_taken` how many rows
    that cluster took. `in_use` says whether another cluster is using the source now. `obstacle` says why the source
    prevents the release.
    """

    name: str
    keep_rows: bool
    gone_further: bool | None = None
    rows_taken: int | None = None
    in_use: bool | None = None
    obstacle: str = ""
    remedy: str = ""


class DueCommand(Struct):
    """A command that would start as soon as the cluster is released.

    `source` names the source that has its row, and is empty if the command is already in the log. If `in_doubt` is
    true, the command would go in doubt instead of running. For a follow-up, `follows` is the id of the command whose
    ending it reports.
    """

    id: str
    resource: str
    effect: str
    source: str = ""
    in_doubt: bool = False
    follows: str = ""


class Released(Struct):
    """`was_held` is false if the cluster had been released before. The fields after `sources` belong to a dry run.

    `due` counts the commands that would start at once, and `commands` lists up to `limit` of them. `settled` counts the
    due commands that would not start, because a source records that they have ended or were cancelled.
    """

    was_held: bool
    sources: list[SourceCheck] = []
    due: int = 0
    commands: list[DueCommand] = []
    settled: int = 0


@change("cluster.release", idempotent=True, while_halted=True)
class ReleaseCluster(Timed[Released]):
    """Let a cluster that was restored or recovered with a hold begin its work.

    The leader watches the sources for some seconds. It refuses if another cluster is using a source, or if a source
    cannot be checked and is not named in `unchecked`. A `dry_run` changes nothing, and lists up to `limit` commands.
    """

    dry_run: bool = False
    limit: Annotated[int, Meta(ge=0, le=LISTED_MAX)] = 1000
    unchecked: tuple[str, ...] = ()
    by: str = ""

    def sent_by(self, principal: Principal) -> None:
        self.by = str(principal)
