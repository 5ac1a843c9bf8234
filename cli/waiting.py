"""Says why a submitted command has not ended, and what to do about it."""

from contextlib import suppress

from ..api.commands import CommandDetail, GetCommand
from ..base.errors import FencepostError
from ..base.holds import how_to_release
from ..base.values import suggested
from ..client.api import Client
from ..outbox.state.command_state import CommandState
from ..outbox.state.record import TERMINAL
from .output import Unfinished
lazy from ..api.status import GetStatus  # Lazy, so that submitting a single command starts quickly.

LOOKUP_TIMEOUT_S = 1.0
"""How long each question about a command may take after --timeout has expired."""


async def explained(client: Client, operation_id: str, error: FencepostError, *, advises: bool) -> FencepostError:
    """An error that describes the command instead of the connection. It is ``error`` if the leader does not answer."""
    try:
        found = await client.ask(GetCommand(operation_id), timeout_s=LOOKUP_TIMEOUT_S)
    except FencepostError:
        return error
    state = f"operation {operation_id} was committed at index {found.index}, and is in the state {found.state}"
    parts = state, found.explanation, found.error and f"last error: {found.error}"
    return Unfinished("; ".join(filter(None, parts)), next_step=await _advice(client, found) if advises else "")


async def _advice(client: Client, command: CommandDetail) -> str:
    if command.state in TERMINAL:
        return suggested("command show", command.id)
    if command.state is CommandState.IN_DOUBT:
        return _how_to_resolve(command.id)
    with suppress(FencepostError):  # The right to submit does not include the status.
        status = await client.ask(GetStatus(), timeout_s=LOOKUP_TIMEOUT_S)
        if status.is_held:
            return how_to_release()
        if (resource := status.resources.get(command.resource)) is None or command.effect not in (
            resource.effects or ()
        ):
            return f"deploy its definition, or else:  {suggested('command cancel', command.id)}"
        if resource.pause:
            return f"it runs after:  {suggested('resource resume', command.resource)}"
        for lane in resource.blocked_lanes.lanes if resource.blocked_lanes else ():
            if lane.lane == command.lane and lane.reason == CommandState.IN_DOUBT:
                return _how_to_resolve(lane.id)
            if lane.lane == command.lane and lane.reason == CommandState.DEAD:
                discard, redrive = (suggested(f"command {verb}", lane.id) for verb in ("discard", "redrive"))
                return f"it runs after:  {redrive}  or:  {discard}"
    cause = "look for the cause at the target; " if command.error else ""
    watch = suggested("command watch", command.id)
    return f"{cause}the cluster keeps the command, so do not submit it under another id; to follow it:  {watch}"


def _how_to_resolve(operation_id: str) -> str:
    return f"check the target, and then:  {suggested('command resolve', operation_id, '--as done|failed --note TEXT')}"
