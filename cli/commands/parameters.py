"""Options and option types that several subcommands share."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from ...base.settings import DURATION, Kind
from ..app import PATH


class SettingType(click.ParamType[Any]):
    """A click type that parses an option like a setting. Durations become nanoseconds, and sizes become bytes."""

    def __init__(self, kind: Kind) -> None:
        self.kind = kind
        self.name = kind.name

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if not isinstance(value, str):
            return value
        try:
            return self.kind.parse(value, Path())
        except ValueError as error:
            self.fail(str(error), param, ctx)


def interval_option(default: str) -> Callable[[Any], Any]:
    kind, text = SettingType(DURATION), "The polling interval."
    return click.option("--interval", type=kind, default=default, show_default=True, metavar="DURATION", help=text)


incarnation_option = click.option(
    "--incarnation",
    type=click.IntRange(min=2),
    metavar="N",
    help="Must exceed every earlier incarnation. Needed if this data predates another restore or recovery.",
)
data_dir_option = click.option(
    "--data-dir", metavar="DIR", type=PATH, help="Read this data directory instead of asking a node. Takes no lock."
)
