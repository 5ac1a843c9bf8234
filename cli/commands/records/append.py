"""``fencepost record append``."""

import asyncio
import os
from contextlib import ExitStack

import click

from ....api.records import APPEND_BYTES_MAX, OFFSET_MAX
from ....base.errors import CommandInvalid, FencepostError, Outcome
from ....base.names import check_name
from ....base.operation_ids import new_operation_id
from ....outbox.state.codec import OPERATION_ID_BYTES_MAX
from ...app import Session, UsageProblem, run_async, subcommand, typed_again
from ...input_files import open_source, read_payload, text_chunks
from .formats import format_option, to_record
from .lines import ID_SUFFIX_BYTES, Job, append_lines

HELP = """Append each argument as a record, and print the offset of the last. They stay together, and are appended all
or none. "-" stands for all of stdin and "@FILE" for a whole file, byte for byte.

The operation id is printed to stderr before anything is sent. Repeating the command with that --id appends nothing
twice.

One --stream names the stream of all records. To append to several streams at once, give one --stream for each record.
Then give either no --expected, or one for each different stream, in the order in which they are first named:

\b
  fencepost record append --stream ada --expected 3 debited \\
                          --stream bob --expected any credited

With --lines, each line of stdin or of one @FILE becomes a record as soon as it arrives. The order is kept, but other
writers' records may come between. Empty lines are skipped. Line ends and a byte order mark are dropped, gzip is
unpacked, and UTF-16 becomes UTF-8. The run stops at the first failure, and says how far it got. Repeat it with the same
--id and the input from its beginning, which may have been corrected or have grown after that point. A last line
without a line end counts as complete, so pipe a file that is still being written through "tail -f -n +1".

With --lines and --expected, the first line must follow that version, and each other line the one before it. So the run
stops if another writer comes between. A repeat takes the same --expected. Each line is then a request of its own, which
is much slower.

Exit codes: 0 appended, now or earlier; 2 malformed; 3 no endpoint; 4 no leader; 5 outcome unknown; 6 id reused, or
another version or last offset than --expected, or the log is full."""


def _expectations(ctx: click.Context, param: click.Parameter, texts: tuple[str, ...]) -> list[int | None]:
    number: click.ParamType[int] = click.IntRange(0, OFFSET_MAX)
    return [None if text == "any" else number.convert(text, param, ctx) for text in texts]


@subcommand(
    examples=("fencepost record append paid --id payment-7", "fencepost record append --lines @events.txt"), help=HELP
)
@click.argument("sources", nargs=-1, metavar="[DATA|-|@FILE]...")
@click.option("--id", "given_id", metavar="ID", help="Operation id. Default: a new UUIDv7.")
@click.option("--stream", "streams", multiple=True, metavar="NAME", help="The stream of all records, or of each.")
@click.option(
    "--expected",
    "versions",
    multiple=True,
    callback=_expectations,
    metavar="VERSION",
    help='Append only if the stream has this version: 0 if it must be new, or "any". Without --stream, it is the '
    "log's last offset.",
)
@click.option("--lines", is_flag=True, help="Append each line of the input as a record.")
@format_option
def append(
    session: Session,
    sources: tuple[str, ...],
    given_id: str | None,
    streams: tuple[str, ...],
    versions: list[int | None],
    lines: bool,
    format_: str,
) -> None:
    _check_usage(sources, given_id, lines)
    _check_streams(streams, versions, 1 if lines else len(sources))
    stream, version = next(iter(streams), None), next(iter(versions), None)
    identity = new_operation_id() if given_id is None else given_id
    check_name("operation id", identity, OPERATION_ID_BYTES_MAX - (ID_SUFFIX_BYTES if lines else 0), required=True)
    render = session.render
    same_input = " with the same input" if lines or "-" in sources else ""
    again = f"it is safe to repeat{same_input}:  {typed_again(*(() if given_id else ('--id', identity)))}"

    async def append_records(records: list[bytes]) -> None:
        pairs = zip(dict.fromkeys(streams), versions, strict=False)
        by_stream = {name: each for name, each in pairs if each is not None}
        target, expected = streams if len(streams) > 1 else stream, by_stream if streams else version
        try:
            async with session.client() as client:
                offset = await client.log().append(*records, stream=target, id=identity, expected=expected)
        except asyncio.CancelledError:
            render.warning(f"interrupted: whether the records were appended is unknown; {again}")
            raise
        except FencepostError as error:
            if error.outcome is Outcome.UNKNOWN:
                error.next_step = again
            raise
        render.show_text("Append", {"id": identity, "offset": offset, "records": len(records)}, [str(offset)])

    with ExitStack() as stack:
        if lines:
            chunks = text_chunks(open_source(sources[0] if sources else "-", stack), errors="surrogateescape")
        else:
            records = [_record(source, format_, stack) for source in sources]
        render.notice(f"operation id {identity}", kind="OperationId", id=identity)
        if lines:
            job = Job(identity, bool(given_id), stream, version)
            run_async(lambda: append_lines(session, chunks, job, format_, again))
        else:
            run_async(lambda: append_records(records))


def _check_usage(sources: tuple[str, ...], given_id: str | None, lines: bool) -> None:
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
    if lines and (len(sources) > 1 or not all(map(_is_file, sources))):
        raise UsageProblem("--lines reads one file: give @FILE, or - for stdin; nothing was sent")


def _check_streams(streams: tuple[str, ...], versions: list[int | None], sources: int) -> None:
    for name in streams:
        check_name("stream", name, OPERATION_ID_BYTES_MAX, required=True)
    if len(streams) not in (0, 1, sources):
        raise UsageProblem(
            f"--stream is given {len(streams)} times; nothing was sent",
            next_step="give it once, or without --lines once for each record",
        )
    if len(versions) not in (0, needed := len(set(streams)) or 1):
        raise UsageProblem(
            f"the number of --expected is {len(versions)}, and must be {needed}; nothing was sent",
            next_step='give one for each different stream, with "any" where the version does not matter',
        )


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
