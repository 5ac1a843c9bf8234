"""Shell completion of names that only the cluster knows. It offers nothing if no node answers quickly."""

from collections.abc import Callable, Iterable

import click

from ...base.errors import FencepostError
from ..app import session_of
lazy from ...api.status import GetStatus, Status

TIMEOUT_S = 1.0

Completer = Callable[[click.Context, click.Parameter, str], list[str]]


def _from_status(names: Callable[[Status, click.Context], Iterable[str]]) -> Completer:
    def complete(ctx: click.Context, _: click.Parameter, incomplete: str) -> list[str]:
        try:
            status = session_of(ctx).run(lambda client: client.ask(GetStatus(), leader=False, timeout_s=TIMEOUT_S))
        except FencepostError:
            return []
        return sorted({name for name in names(status, ctx) if name.startswith(incomplete)})

    return complete


def _effects(status: Status, ctx: click.Context) -> Iterable[str]:
    """The effects of the resource given earlier on the command line, or of all resources if none was."""
    named = [each for name, each in status.resources.items() if ctx.params.get("resource") in (None, name)]
    return (effect for each in named for effect in each.effects or ())


resource_names = _from_status(lambda status, _: status.resources)
effect_names = _from_status(_effects)
delivery_names = _from_status(lambda status, _: status.log.deliveries if status.log else ())
member_names = _from_status(lambda status, _: (*status.voters, *status.outgoing, *status.learners))
voter_names = _from_status(lambda status, _: status.voters)
learner_names = _from_status(lambda status, _: status.learners)
