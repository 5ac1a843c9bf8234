"""``fencepost delivery``."""

import click

from ....api.method import to_wire
from ....api.records import OFFSET_MAX
from ....api.status import GetStatus
from ....base.values import suggested
from ...app import Session, confirm, subcommand, yes_option
from ..completers import delivery_names

REBUILD_TIMEOUT_S = 30.0

_name = click.argument("name", shell_complete=delivery_names)
_OFFSET = click.IntRange(1, OFFSET_MAX)


@subcommand(
    "list",
    examples=("fencepost delivery list", "fencepost delivery list -o json"),
    help="List the deliveries. The records up to OFFSET have become commands. LAG counts the later records, and the "
    "UNFINISHED commands. A delivery without a RESOURCE is no longer declared, but still keeps its records from being "
    "truncated. A RESTORED one waits for `delivery confirm` or `delivery rebuild`.",
)
def list_deliveries(session: Session) -> None:
    if (log := session.ask(GetStatus()).log) is None:
        session.run(lambda client: client.log().info())  # This raises if there is no log.
    items = [{"name": name, **to_wire(each)} for name, each in sorted(log.deliveries.items() if log else ())]
    columns = ("name", "resource", "effect", "offset", "lag", "unfinished", "restored")
    session.render.show("DeliveryList", {"items": items}, columns, rows="items")


@subcommand(
    examples=("fencepost delivery rebuild balances --yes", "fencepost delivery rebuild balances --from 2 --yes"),
    help="Deliver the records again under new ids, so that each takes effect once more. First run `resource pause` for "
    "the delivery's resource. The rebuild checks that no call still runs, and cancels the unfinished commands of those "
    "records. Only then undo what they have done, for example by emptying the projection, and run `resource resume`. "
    "It is safe to repeat while the resource stays paused.",
)
@_name
@click.option("--from", "start", type=_OFFSET, default=1, show_default=True, metavar="OFFSET", help="The first record.")
@yes_option
def rebuild(session: Session, name: str, start: int, yes: bool) -> None:
    if not yes:
        confirm(f"Let each record from offset {start} on take effect again through delivery {name}")
    log = session.ask(GetStatus()).log
    cancelled = session.run(lambda client: client.log().rebuild_delivery(name, start), timeout_s=REBUILD_TIMEOUT_S)
    lines = [f"delivery {name} begins again at offset {start}; unfinished commands cancelled: {cancelled:,}"]
    if log is not None and name in log.deliveries:
        resume = suggested("resource resume", log.deliveries[name].resource)
        lines.append(f"Now undo what those records have done, such as rows in a projection. Then:  {resume}")
    _show(session, name, start - 1, lines, cancelled)


@subcommand(
    examples=("fencepost delivery skip balances 3", "fencepost delivery skip audit 3 -o json"),
    help="Never deliver the record at OFFSET, and go on with the next. This is only for a record that cannot become a "
    "command, at which `check health` says that the delivery has stopped. For a command that has failed, see "
    "`fencepost command`.",
)
@_name
@click.argument("offset", type=_OFFSET)
def skip(session: Session, name: str, offset: int) -> None:
    session.run(lambda client: client.log().skip_record(name, offset))
    _show(session, name, offset, [f"delivery {name} has skipped record {offset}"])


@subcommand(
    "confirm",
    examples=("fencepost delivery confirm balances", "fencepost delivery confirm audit -o json"),
    help="After a restore, let the delivery go on from where the backup has it. Its resource may have had records that "
    "the log has lost, and their effects stay. To get rid of those, use `delivery rebuild` instead. It is safe to "
    "repeat.",
)
@_name
def confirm_delivery(session: Session, name: str) -> None:
    offset = session.run(lambda client: client.log().confirm_delivery(name))
    _show(session, name, offset, [f"delivery {name} is confirmed at offset {offset}"])


@subcommand(
    examples=("fencepost delivery delete retired", "fencepost delivery delete unused -o json"),
    help="Forget a delivery, so that its records can be truncated. First remove it from every node's definitions. Its "
    "unfinished commands stay. If you declare the name again, it waits for `delivery confirm` or `delivery rebuild`.",
)
@_name
def delete(session: Session, name: str) -> None:
    session.run(lambda client: client.log().delete_delivery(name))
    _show(session, name, None, [f"deleted delivery {name}"])


def _show(session: Session, name: str, offset: int | None, lines: list[str], cancelled: int = 0) -> None:
    session.render.show_text("DeliveryChange", {"name": name, "offset": offset, "cancelled": cancelled}, lines)
