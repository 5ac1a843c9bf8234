"""``fencepost command cancel --bulk``: finds the commands that the lines of a file have become."""

from contextlib import ExitStack
from typing import Any

from ...base.errors import OperationIdReused
from ..app import CLIENT_TIMEOUT_S, Session, run_async
from ..input_files import open_source
from .earlier import Earlier
from .forecasts import Forecaster
from .reader import Reader
from .rows import Refusal, Row
from .summary import concerns_one_line
from .target import Target


def ids_of_file(session: Session, resource: str, effect: str, source: str, options: dict[str, Any]) -> set[str]:
    """An id alone is not enough, because another file may have used it for another command."""
    found: set[str] = set()
    left_alone = 0

    async def look_up() -> None:
        nonlocal left_alone
        async with session.client() as client:
            timeout_s = session.settings.timeout_s(CLIENT_TIMEOUT_S)
            target = await Target.look_up(
                client, resource, effect, timeout_s, {"check_names": True, "allow_undefined": True}
            )
            for doubt in await reader.doubts(target):
                raise _at_line(doubt)
            # With these kinds, a line that has replaced its first command is found under the replacement's id.
            forecaster = Forecaster(client, ("failed", "cancelled"), lambda *_: None, Earlier(stack))
            async for batch in reader.batches(reader.source.records(target), lambda *_: None):
                for row in await forecaster.foresee(batch):
                    if isinstance(row, Row):
                        found.update([row.command.operation_id] if row.forecast and row.forecast.state else ())
                    elif row.stops_run or not concerns_one_line(row.error):
                        raise _at_line(row)
                    else:
                        left_alone += isinstance(row.error, OperationIdReused)

    with ExitStack() as stack:
        reader = Reader(resource, effect, open_source(source, stack), options, session.render.warning, stack)
        run_async(look_up)
    if left_alone:
        session.render.warning(f"{left_alone} of the lines have the id of another command, which is left alone")
    return found


def _at_line(refusal: Refusal) -> Exception:
    refusal.error.message = f"line {refusal.line}: {refusal.error.message}; nothing was cancelled"
    return refusal.error
