"""``fencepost record append``."""

import asyncio
import os
from contextlib import ExitStack

import click

from ....api.records import APPEND_BYTES_MAX
from ....base.errors import CommandInvalid, FencepostError, Outcome
from ....base.names import check_name
from ....base.operation_ids import new_operation_id
from ....outbox.state.codec import OPERATION_ID_BYTES_MAX
from ...app import Session, UsageProblem, run_async, subcommand, typed_again
from ...input_files import open_source, read_payload, text_chunks
from .formats import format_option, to_record, with_format_hint
from .lines import ID_SUFFIX_BYTES, append_lines

HELP = """Append each argument as a record, and print the offset of the last. They stay together, and are appended all
or none. "-" stands for all of stdin and "@FILE" for a whole file, byte for byte.

The operation id is printed to stderr before anything is sent. Repeating the command with that --id appends nothing
twice.

With --lines, each line of stdin or of one @FILE becomes a record as soon as it arrives. The order is kept, but other
writers' records may come between. Empty lines are skipped. Line ends and a byte order mark are dropped, gzip is
unpacked, and UTF-16 becomes UTF-8. The run stops at the first failure, and says how far it got. Repeat it with the same
--id and the input from its beginning, which may have been corrected or have grown after that point. A last line
without a line end counts as complete, so pipe a file that is still being written through "tail -f -n +1".

Exit codes: 0 appended, now or earlier; 2 malformed; 3 no endpoint; 4 no leader; 5 outcome unknown; 6 id reused, or
another last offset than --expected."""


@subcommand(
    examples=("fencepost record append paid --id payment-7", "fencepost record append --lines @events.txt"), help=HELP
)
@click.argument("sources", nargs=-1, metavar="[DATA|-|@FILE]...")
@click.option("--id", "given_id", metavar="ID", help="Operation id. Default: a new UUIDv7.")
@click.option(
    "--expected", type=click.IntRange(0), metavar="OFFSET", help="Append only if this is the last offset; 0 at first."
)
@click.option("--lines", is_flag=True, help="Append each line of the input as a record.")
@format_option
def append(
    session: Session, sources: tuple[str, ...], given_id: str | None, expected: int | None, lines: bool, format_: str
) -> None:
    _check_usage(sources, given_id, expected, lines)
    identity = new_operation_id() if given_id is None else given_id
    check_name("operation id", identity, OPERATION_ID_BYTES_MAX - (ID_SUFFIX_BYTES if lines else 0), required=True)
    render = session.render
    same_input = " with the same input" if lines or "-" in sources else ""
    again = f"it is safe to repeat{same_input}:  {typed_again(*(() if given_id else ('--id', identity)))}"

    async def append_records(records: list[bytes]) -> None:
        try:
            async with session.client() as client:
                offset = await client.log().append(*records, id=identity, expected=expected)
        except asyncio.CancelledError:
            render.warning(f"interrupted: whether the records were appended is unknown; {again}")
            raise
        except FencepostError as error:
            if error.outcome is Outcome.UNKNOWN:
                error.next_step = again
            raise with_format_hint(error, format_) from None
        render.show_text("Append", {"id": identity, "offset": offset, "records": len(records)}, [str(offset)])

    with ExitStack() as stack:
        if lines:
            chunks = text_chunks(open_source(sources[0] if sources else "-", stack), errors="surrogateescape")
        else:
            records = [_record(source, format_, stack) for source in sources]
        render.notice(f"operation id {identity}", kind="OperationId", id=identity)
        if lines:
            run_async(lambda: append_lines(session, chunks, identity, format_, again, may_repeat=bool(given_id)))
        else:
            run_async(lambda: append_records(records))


def _check_usage(sources: tuple[str, ...], given_id: str | None, expected: int | None, lines: bool) -> None:
    # An empty id is probably an unset shell variable. If an id were generated, a rerun would append the records again.
    if given_id == "":
        raise UsageProblem("--id is empty; nothing was sent", next_step="omit --id to generate one")
    if sources.count("-") > 1:
        raise UsageProblem("standard input can be read only once; nothing was sent")
    if not lines and not sources:
        raise UsageProblem(
            "no record was given; nothing was sent",
            next_step="give DATA, @FILE, - for all of stdin, or --lines for each of its lines",
        )
    if lines and expected is not None:
        raise UsageProblem("--expected: only without --lines; nothing was sent")
    if lines and (len(sources) > 1 or not all(map(_is_file, sources))):
        raise UsageProblem("--lines reads one file: give @FILE, or - for stdin; nothing was sent")


def _is_file(source: str) -> bool:
    return source == "-" or source.startswith("@")


def _record(source: str, format_: str, stack: ExitStack) -> bytes:
    if format_ != "text":
        return to_record(read_payload(source), format_)
    if not _is_file(source):
        return os.fsencode(source)
    data = open_source(source, stack).read(APPEND_BYTES_MAX + 1)
    if len(data) > APPEND_BYTES_MAX:
        raise CommandInvalid(
            f"{source} is larger than the limit of {APPEND_BYTES_MAX} bytes",
            next_step="to append each line as a record, add --lines",
        )
    return data
