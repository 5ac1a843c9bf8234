"""The fields that the options of a bulk run name, and the check that the input has them."""

import difflib
import re
import shlex
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from typing import Any

from ...base.errors import CommandInvalid
from ...base.values import shown
from ..app import UsageProblem
from .layout import Doubt
from .paths import MISSING, find, similar_path

NOT_UTF8 = "not UTF-8; save the file as UTF-8, or name its encoding, as in --encoding cp1252"
_CONSEQUENCES = {"lane": "the commands are not ordered", "metadata": "the commands lack that metadata"}


@dataclass(frozen=True, slots=True)
class Fields:
    """Where a command's fields are found in an input record, as dotted paths. A number in a path indexes a list."""

    operation_id: str
    id_prefix: str = ""
    """Text that is put before every id."""
    lane: str = ""
    payload: str = ""
    """If this is empty, the whole line is the payload."""
    lane_required: bool = False
    lane_column_optional: bool = False
    """Whether a CSV file may lack the lane's column altogether."""
    metadata: tuple[str, ...] = ()
    shared_metadata: dict[str, str] = field(default_factory=dict)
    """Metadata that every command gets. Like ``trace``, this field holds literal values rather than paths."""
    trace: dict[str, str] = field(default_factory=dict)
    columns: dict[str, str] = field(default_factory=dict)
    """For each field that ``--map`` names, the column that it is taken from."""

    def mapped(self, columns: dict[str, str]) -> Fields:
        """A copy that uses the ``--map`` in ``columns``. Other options may use a mapped column's old or new name."""
        renamed = {column: name for name, column in columns.items() if column not in columns}
        operation_id, lane, payload, *metadata = (
            renamed.get(path, path) for path in (self.operation_id, self.lane, self.payload, *self.metadata)
        )
        return replace(
            self, operation_id=operation_id, lane=lane, payload=payload, metadata=tuple(metadata), columns=columns
        )

    def named_in_payload(self) -> list[str]:
        """The paths of the id, the lane and the metadata, as seen from the payload."""
        start = self.payload and f"{self.payload}."
        paths = filter(None, (self.operation_id, self.lane, *self.metadata))
        return [path.removeprefix(start) for path in paths if path.startswith(start)]

    def column(self, path: str) -> str:
        """The name that this field has in the input, before ``--map`` renames it."""
        return self.columns.get(path, path)

    def renamed(self, value: Any, *, is_csv: bool) -> Any:
        """The record with its fields' new names. Raises :class:`CommandInvalid`, or :class:`Doubt` for CSV."""
        if not isinstance(value, dict):
            return value
        taken = self.columns.values()
        result = {key: each for key, each in value.items() if key not in taken}
        for name, column in self.columns.items():
            if column in value and name in result:
                problem = f"--map would give two fields the name {name!r}; map the input's own {name!r} to another name"
                raise Doubt(problem) if is_csv else CommandInvalid(problem)
            if column in value:
                result[name] = value[column]
            elif is_csv:
                similar = likeliest(column, value)
                hint = f"did you mean {similar!r}?" if similar else f"its columns are {shown(list(value))}"
                raise Doubt(f"the CSV header has no {column!r}, which --map names; {hint}")
        return result


def mapping_option(pairs: Iterable[str]) -> dict[str, str]:
    """The values of ``--map``. Raises :class:`UsageProblem`."""
    columns: dict[str, str] = {}
    for pair in pairs:
        name, _, column = (each.strip() for each in pair.partition("="))
        if not name or not column:
            raise UsageProblem(f"--map {pair!r} is not FIELD=COLUMN; nothing was sent")
        if columns.setdefault(name, column) != column:
            raise UsageProblem(f"--map names two columns for the field {name!r}; nothing was sent")
    return columns


def likeliest(name: str, columns: Iterable[str]) -> str:
    """The column whose name is most like this one, apart from letter case and punctuation. Empty if none is like it."""
    wanted = _words(name)

    def likeness(column: str) -> float:
        words = _words(column)
        ratio = difflib.SequenceMatcher(None, "".join(wanted), "".join(words)).ratio()
        return ratio + (0.6 if wanted and words and ({*wanted} <= {*words} or {*words} <= {*wanted}) else 0)

    best = max(columns, key=likeness, default="")
    return best if likeness(best) >= 0.6 else ""


def _words(name: str) -> list[str]:
    return re.findall(r"[^\W_]+", name.casefold())


def map_suggestion(missing: list[str], columns: list[str]) -> str:
    """Suggest a ``--map`` option for each missing field, using the column with the most similar name."""
    options, free = [], list(columns)
    for name in missing:
        if column := likeliest(name, free):
            free.remove(column)
        options.append(shlex.join(("--map", f"{name}={column or 'COLUMN'}")))
    return " ".join(options)


def lack(subject: str, value: Any, path: str, what: str) -> str:
    """Say that a record has no value at ``path``, and name a field that may be meant."""
    text = f"{subject} has no {path!r}, where --{what}-field looks for the {what}"
    similar = similar_path(value, path)
    return f"{text}, but it has {similar!r}" if similar not in ("", path) else text


class FieldCheck:
    """Compares the records with the options, before each becomes a command. The reader has already found the id.

    A CSV header says which fields all rows have. JSON has no header, and any line may lack its lane or metadata. There,
    only a field that is spelt almost like the option shows a mistake.

    A lane in another spelling is refused rather than matched, because the lane is a part of a command's identity.
    Releases up to 0.6.0 submitted such rows without a lane. With one, they would be other commands, which conflict with
    those in the cluster, and which a resume file would not keep from running again once the cluster has forgotten them.
    """

    def __init__(self, fields: Fields, warn: Callable[[str], None]) -> None:
        self.fields, self._warn = fields, warn
        named = [("payload", fields.payload), ("lane", fields.lane), *(("metadata", each) for each in fields.metadata)]
        self._watched = dict.fromkeys(each for each in named if each[1])
        """The options and paths about which nothing has been said yet."""
        self._filled: set[str] = set()
        """The paths at which some record has had a value."""
        self._has_records = False

    def record(self, line: int, value: Any, *, is_csv: bool) -> None:
        """Raises :class:`Doubt`."""
        for what, path in list(self._watched):
            if (found := find(value, path)) is not MISSING:
                if found not in (None, ""):
                    self._filled.add(path)
                continue
            similar = similar_path(value, path)
            if not is_csv and (not similar or what == "payload"):
                continue  # The line has no lane or metadata, or is refused on its own for lack of a payload.
            del self._watched[what, path]
            problem = lack("the CSV header" if is_csv else "the line", value, path, what)
            if refusal := self._refusal(problem, value, what, is_similar=bool(similar)):
                raise refusal
            if not (is_csv and similar):  # The CSV column of metadata is read in any letter case.
                self._warn(f"line {line}: {problem}, so {_CONSEQUENCES[what]}")
        self._has_records = True

    def _refusal(self, problem: str, value: Any, what: str, *, is_similar: bool) -> Doubt | None:
        if what == "metadata" or (what == "lane" and self.fields.lane in self._filled):
            return None
        if is_similar:
            return Doubt(f"{problem}; spell them alike")
        problem += f"; its columns are {shown(list(value))}"
        if what == "payload" or self.fields.lane_required:
            return Doubt(problem)
        if self.fields.lane_column_optional:
            return None
        return Doubt(f"{problem}; correct the name, or pass --lane-missing none to submit without lanes")

    def end(self) -> None:
        """Call this when all of the input has been read."""
        for what, path in self._watched:
            if self._has_records and what in _CONSEQUENCES and path not in self._filled:
                self._warn(f"--{what}-field: no line has {path!r}, so {_CONSEQUENCES[what]}")
