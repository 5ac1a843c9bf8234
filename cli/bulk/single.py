"""``--replace`` and ``--dry-run`` for one command, which is treated as a file with one row."""

from contextlib import ExitStack
from typing import Any

from ...client.api import Client
from ...outbox.state.codec import Command
from ..app import CLIENT_TIMEOUT_S, Session
from .earlier import Earlier
from .forecasts import Forecaster, Rehearsal
from .rows import Refusal, Row
from .target import Target


async def foresee(session: Session, client: Client, command: Command, options: dict[str, Any]) -> Command:
    """What must be submitted for ``command``: itself, or a replacement. A dry run also prints the forecast."""
    render, timeout_s = session.render, session.settings.timeout_s(CLIENT_TIMEOUT_S)
    with ExitStack() as stack:
        parts = client, options["replace"], lambda _, name, text: render.warning(f"{name}: {text}"), Earlier(stack)
        if options["dry_run"]:
            target = await Target.look_up(client, command.resource, command.effect, timeout_s, options)
            forecaster: Forecaster = Rehearsal(*parts, target, needs_leader=options["check_names"])
        else:
            forecaster = Forecaster(*parts)
        (row,) = await forecaster.foresee([Row(1, command)])
    if isinstance(row, Refusal):
        raise row.error
    if isinstance(forecaster, Rehearsal) and (found := row.forecast):
        body = {
            "id": found.id,
            "state": forecaster.state_of(found),
            "replayed": bool(found.state) if forecaster.knows_ids else None,
            "replaces": found.replaces or None,
            "error": found.error or None,
        }
        forecaster.warn_of_rights(command.resource, render.warning)
        for each in forecaster.unchecked:
            render.warning(f"not checked: {each}")
        footer = ["this was a dry run: nothing was submitted"]
        render.show("SubmissionCheck", body | {"unchecked": list(forecaster.unchecked)}, list(body), footer=footer)
    return row.command
