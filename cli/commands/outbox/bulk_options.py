"""The options that say how the lines of a file become commands. Submitting and cancelling a file share them."""

import codecs
import functools
import shlex
from collections.abc import Iterator
from typing import Any, get_args

import click

from ....base.field_kinds import FieldKind

_KINDS = [each for each in get_args(FieldKind) if each != "unknown"]


def _encoding(_: click.Context, __: click.Parameter, name: str | None) -> str:
    try:
        "".encode(name or "utf-8")  # This also refuses codecs that are not for text.
    except LookupError, UnicodeError:
        raise click.BadParameter(f"{name!r} is not a known encoding, such as cp1252 or shift_jis") from None
    codec = codecs.lookup(name or "utf-8").name
    return "" if codec.startswith(("utf-8", "utf-16", "utf-32")) else codec  # The reader detects these itself.


def _columns(_: click.Context, __: click.Parameter, pairs: tuple[str, ...]) -> tuple[str, ...]:
    for pair in pairs:
        name, _equals, kind = pair.rpartition("=")
        if not name or kind not in _KINDS:
            raise click.BadParameter(f"{pair!r} is not NAME=TYPE with one of the types {', '.join(_KINDS)}")
    return pairs


_OPTIONS: dict[str, dict[str, Any]] = {
    "--id-field": {"metavar": "PATH", "default": "id", "show_default": True, "help": "Bulk: dotted path of the id."},
    "--id-prefix": {"metavar": "TEXT", "default": "", "help": "Bulk: put this before every id, such as refund-."},
    "--lane-field": {"metavar": "PATH", "default": "", "help": "Bulk: dotted path of the lane. Default: no lane."},
    "--lane-missing": {
        "type": click.Choice(["none", "error"]), "default": "none", "show_default": True,
        "help": "Bulk: what a line without a lane means. Give none to allow CSV without that column.",
    },
    "--payload-field": {"metavar": "PATH", "default": "", "help": "Bulk: the payload. Default: the whole line."},
    "--metadata-field": {
        "metavar": "PATH", "multiple": True, "help": "Bulk: a metadata value, or an object of them. Repeatable.",
    },
    "--map": {"metavar": "FIELD=COLUMN", "multiple": True, "help": "Bulk: give a column another name. Repeatable."},
    "--encoding": {"metavar": "NAME", "callback": _encoding, "help": "Bulk: the encoding, such as cp1252."},
    "--sheet": {"metavar": "NAME", "help": "Bulk: the sheet of a workbook that has several."},
    "--decimal-mark": {"type": click.Choice(["point", "comma"]), "help": "Bulk: the mark before a number's fraction."},
    "--date-order": {"type": click.Choice(["dmy", "mdy", "ymd"]), "help": "Bulk: the order of day, month and year."},
    "--column": {
        "metavar": "NAME=TYPE", "multiple": True, "callback": _columns,
        "help": "Bulk: read a column as text, number, integer or date. Repeatable.",
    },
    "--skip-line": {"metavar": "N", "type": int, "multiple": True, "help": "Bulk: this row is no command. Repeatable."},
    "--keep-line": {
        "metavar": "N", "type": int, "multiple": True, "help": "Bulk: this row is no total or note. Repeatable.",
    },
    "--allow-sums": {"is_flag": True, "help": "Bulk: submit all rows that look like a spreadsheet's total."},
    "--trust-formulas": {"is_flag": True, "help": "Bulk: take formulas' saved values, whichever program saved them."},
}  # fmt: skip
_NAMES = {option: option[2:].replace("-", "_") for option in _OPTIONS}
FILE_OPTIONS = tuple(_NAMES.values())


def file_options(command: Any) -> Any:
    options = (click.option(name, **settings) for name, settings in reversed(_OPTIONS.items()))
    return functools.reduce(lambda inner, option: option(inner), options, command)


def is_given(name: str) -> bool:
    return click.get_current_context().get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE


def cancel_command(resource: str, effect: str, source: str, options: dict[str, Any]) -> str:
    """The shell command that reads the input as the current one does, and cancels its commands."""

    def given() -> Iterator[str]:
        for option, name in _NAMES.items():
            values = options[name] if isinstance(options[name], tuple) else (options[name],)
            for value in values if is_given(name) else ():
                yield from (option,) if value is True else (option, str(value))

    words = ("--resource", resource, "--effect", effect, "--bulk", source, *given())
    return shlex.join(("fencepost", "command", "cancel", *words))
