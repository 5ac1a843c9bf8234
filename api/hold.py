"""The admin methods that release a held cluster, or show what a release would start."""

from typing import Annotated

from msgspec import Meta, Struct

from ..base.principal import READ, Principal
from ..base.replies import Int64
from .method import Request, Timed, change, method

LISTED_MAX = 10_000
RELEASE_TIMEOUT_S = 60.0
"""How long a client waits by default. The watch of a source grows with its ``poll`` interval."""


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


class SharedResource(Struct):
    """A resource whose database another cluster seems to be using. This prevents the release."""

    name: str
    obstacle: str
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
    shared: list[SharedResource] = []

    def obstacles(self) -> list[SourceCheck | SharedResource]:
        """What prevents the release. Each has an ``obstacle`` and a ``remedy``."""
        return [*(each for each in self.sources if each.obstacle), *self.shared]


@change("cluster.release", idempotent=True, while_halted=True)
class ReleaseCluster(Timed[Released]):
    """Let a restored or recovered cluster begin its work.

    The leader watches the databases for some seconds. It refuses if another cluster is using a source. Unless
    `unchecked` names them, it also refuses for a source that cannot be checked, and for a resource that seems to be in
    use. A `dry_run` changes nothing, and lists up to `limit` commands.
    """

    dry_run: bool = False
    limit: Annotated[int, Meta(ge=0, le=LISTED_MAX)] = 1000
    unchecked: tuple[str, ...] = ()
    by: str = ""

    def sent_by(self, principal: Principal) -> None:
        self.by = str(principal)


class ReleasePreview(Struct):
    """`dry_run` is the reply of the latest dry run, which ended at `checked_ns`, and `error` says why it has none.

    All three are empty until the first has ended, and if the cluster is not `held`.
    """

    held: bool
    dry_run: Released | None = None
    error: str = ""
    checked_ns: Int64 = 0


@method("cluster.preview_release", READ)
class PreviewRelease(Request[ReleasePreview]):
    """Show what the release of a held cluster would start, as its latest dry run has found.

    The answer comes at once. While somebody asks, the leader repeats the dry run every few seconds.
    """
