"""Reads one sheet of an Excel workbook as rows of text, and marks whatever is not known to be plain."""

import pickle
import re
import shlex
import tempfile
import zipfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cached_property
from importlib.util import find_spec
from itertools import batched
from typing import IO
from xml.etree.ElementTree import Element, fromstring, iterparse

lazy from openpyxl.packaging.relationship import get_dependents, get_rels_path
lazy from openpyxl.utils import column_index_from_string, range_boundaries
lazy from openpyxl.utils.datetime import MAC_EPOCH, WINDOWS_EPOCH, from_ISO8601

from ...base.errors import CommandInvalid
from .cell_formats import built_in, date_text, number_text, shows_text
from .damage import doubtful
from .layout import Reading, TextRow
from .strikes import is_on, is_plain_style, listed, rules_of

UNPACKED_BYTES_MAX = 256 << 20
_HEIGHT_MIN_POINTS = 4
"""Nobody can read a row that is lower."""

_ESCAPE = re.compile(r"_x(00[01][0-9A-Fa-f]|005[Ff])_")
"""How a workbook stores a control character, such as a carriage return, and an underscore that would begin one."""
_UNFINISHED = re.compile(
    rb'fullCalcOnLoad="[1t]|calcCompleted="[0f]|calcMode="manual"[^>]*calcOnSave="[0f]|</f></c>|</x:f></x:c>'
)
"""The marks by which a workbook's writer admits that it has not calculated the formulas."""
_RECALCULATE = "recalculate the workbook with Ctrl+Alt+F9 in Excel or Ctrl+Shift+F9 in LibreOffice before you save it"
_UNSAVED = f"a formula without a saved value; {_RECALCULATE}"
_STALE = (
    "a formula's saved value, which may be out of date: nothing shows that Excel or LibreOffice has calculated it; "
    f"{_RECALCULATE}, or pass --trust-formulas if you know that the values are current"
)
_MERGED = "because it is merged with the cell above; unmerge them, and give each row its own value"
_UNSHOWN = "which its format does not show; give the cell the format General"
_HIDDEN = "is hidden, filtered out or struck through: restore or delete all such rows"
_RULED = (
    "may be struck through or hidden by a conditional format or a table's style: "
    "delete the rows that are, and remove that rule or style"
)


def read_workbook(
    stream: IO[bytes], reading: Reading, stack: ExitStack
) -> tuple[Callable[[], Iterator[TextRow]], dict[int, str]]:
    """Returns a function that iterates over the rows, and by line why a row may not be meant, with the remedy.

    Parsing is slow, so the rows wait in a file.
    """
    if not find_spec("openpyxl"):
        raise CommandInvalid(
            "reading a workbook needs openpyxl; nothing was sent", next_step="pip install '/path/to/fencepost[xlsx]'"
        )

    def read() -> Iterator[TextRow]:
        copy.seek(0)
        while copy.peek(1):
            for line, cells in pickle.load(copy):
                for at in merged.get(line, ()):
                    cells += [""] * (at + 1 - len(cells))
                    cells[at] = cells[at] or doubtful("", _MERGED)
                yield line, cells

    try:
        archive = zipfile.ZipFile(stream)
        if (size := sum(each.file_size for each in archive.infolist())) > UNPACKED_BYTES_MAX:
            limit = f"the workbook has {size >> 20} MiB when unpacked, and the limit is {UNPACKED_BYTES_MAX >> 20} MiB"
            raise CommandInvalid(f"{limit}; nothing was sent", next_step="split it, or save it as CSV")
        copy = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 - the stack closes it
        sheet = _Book(archive, reading.trust_formulas).chosen(reading.sheet)
        for rows in batched(sheet.rows(), 100, strict=False):
            pickle.dump(rows, copy)
        merged = sheet.merged()
        sheet.apply_rules(read())
    except CommandInvalid:
        raise
    except Exception as error:  # Each parser has its own errors, and a damaged file may lack any part.
        raise CommandInvalid(
            f"the input cannot be read as an Excel workbook: {error}; nothing was sent",
            next_step="unpack it, or save it as .xlsx or CSV",
        ) from error
    return read, sheet.hidden


class _Book:
    """What the sheets share. Excel's Strict format has the same parts as the usual one, in another namespace."""

    def __init__(self, archive: zipfile.ZipFile, trusts_formulas: bool) -> None:
        self.archive, self._trusts_formulas = archive, trusts_formulas
        if not (paths := [*self.related("", "officeDocument").values()]):
            raise ValueError("it is another kind of ZIP archive")
        self._path, self._root = paths[0], fromstring(archive.read(paths[0]))
        self.namespace = self._root.tag.removesuffix("workbook")
        self.epoch = MAC_EPOCH if is_on(self._root.find("{*}workbookPr"), "date1904") else WINDOWS_EPOCH
        self.styles = styles = next(iter(self.parts(self._path, "styles")), Element("styleSheet"))
        patterns = {each.get("numFmtId"): each.get("formatCode", "") for each in listed(styles, "numFmts")}
        self.patterns: dict[str | None, str] = {}
        """By the number of a cell's style, its number format."""
        self.striking: set[str | None] = set()
        """The numbers of the styles that are not plain."""
        fonts, borders = (
            {str(at) for at, each in enumerate(listed(styles, name)) if not is_plain_style(each)}
            for name in ("fonts", "borders")
        )
        for at, style in enumerate(listed(styles, "cellXfs")):
            self.patterns[str(at)] = patterns.get(number := style.get("numFmtId", "0"), built_in(int(number)))
            if style.get("fontId", "0") in fonts or style.get("borderId", "0") in borders:
                self.striking.add(str(at))
        self.strings = [
            self.string(each)
            for path in self.related(self._path, "sharedStrings").values()
            for each in self.elements(path, "si")
        ]

    def related(self, path: str, kind: str) -> dict[str | None, str]:
        """By their ids, the paths of the parts of this kind that a part refers to."""
        name = get_rels_path(path)  # type: ignore[no-untyped-call]  # Its stub has no types.
        links = get_dependents(self.archive, name) if name in (names := self.archive.namelist()) else ()
        return {each.Id: each.Target for each in links if each.Type.endswith(f"/{kind}") and each.Target in names}

    def parts(self, path: str, kind: str) -> list[Element]:
        return [fromstring(self.archive.read(each)) for each in self.related(path, kind).values()]

    def elements(self, path: str, *names: str) -> Iterator[Element]:
        """The elements of a large part that have these names. Each is emptied after its turn, to save memory."""
        tags = {self.namespace + name for name in names}
        with self.archive.open(path) as part:
            for _, element in iterparse(part):
                if element.tag in tags:
                    yield element
                    element.clear()

    def string(self, item: Element) -> tuple[str, bool]:
        """The text without its guide to pronunciation, and whether any of it is struck through."""
        tag = self.namespace + "t"
        runs = [each for each in item.findall(self.namespace + "r") if each.findtext(tag)]
        text = "".join(each.findtext(tag, "") for each in (item, *runs))
        return text, any(not is_plain_style(*each.iterfind("{*}rPr")) for each in runs)

    def chosen(self, name: str) -> _Sheet:
        paths, sheets = self.related(self._path, "worksheet"), {}
        for each in self._root.iterfind("{*}sheets/*"):
            if path := next((paths.get(value) for key, value in each.items() if key.endswith("}id")), None):
                sheets[each.attrib["name"]] = path
        if not sheets:
            raise ValueError("it has no sheet with cells")
        if name:
            found = [each for each in sheets if each.casefold() == name.casefold()]
        else:  # Some programs add empty sheets to every new workbook.
            found = [each for each, path in sheets.items() if any(any(row) for _, row in _Sheet(self, path).rows())]
            found = found or [*sheets][:1]
        if len(found) != 1:
            problem = f"the workbook has no sheet {name!r}" if name else "the workbook has several sheets"
            options = (shlex.join(("--sheet", each)) for each in found or sheets)
            raise CommandInvalid(f"{problem}; nothing was sent", next_step=f"pass {' or '.join(options)}")
        return _Sheet(self, sheets[found[0]])

    def formula_text(self, text: str, *, is_saved: bool) -> str:
        """A program that writes formulas saves nothing or 0 for them. One that refills a sheet keeps old values."""
        if not is_saved or (text and not text.strip("0.") and self._is_unfinished):
            return doubtful("=…", _UNSAVED)
        return text if self._trusts_formulas or self._is_calculated else doubtful(text or "=…", _STALE)

    @cached_property
    def _is_calculated(self) -> bool:
        """Excel keeps the order in which it has calculated the cells. LibreOffice does not, but names itself."""
        has_chain = any(name.endswith("/calcChain.xml") for name in self.archive.namelist())
        writers = (each.findtext("{*}Application", "") for each in self.parts("", "extended-properties"))
        return (has_chain or any("LibreOffice" in each for each in writers)) and not self._is_unfinished

    @cached_property
    def _is_unfinished(self) -> bool:
        for name in self.archive.namelist():
            with self.archive.open(name) as part:
                text = b""
                while more := part.read(1 << 20):
                    if _UNFINISHED.search(text := text[-256:] + more):
                        return True
        return False


class _Sheet:
    """Its rules and merged cells are stored after its rows, so they are only known once those have been read."""

    def __init__(self, book: _Book, path: str) -> None:
        self._book, self._path = book, path
        self.hidden: dict[int, str] = {}
        self._last_line = 0
        self._rest = Element("worksheet")
        self._struck_columns: set[int] = set()
        self._formula_ends: dict[int, int] = {}
        """By column, the last line that a formula for several cells fills. Only the first of them has the formula."""

    def rows(self) -> Iterator[TextRow]:
        usual_height, grouped, is_collapsed, marks_hidden = "inf", [], False, False
        for element in self._book.elements(self._path, "sheetFormatPr", "col", "row", "worksheet"):
            match element.tag.removeprefix(self._book.namespace):
                case "sheetFormatPr" if is_on(element, "customHeight"):
                    usual_height = element.get("defaultRowHeight", usual_height)
                case "col" if element.get("style") in self._book.striking:
                    self._struck_columns.update(range(int(element.attrib["min"]), int(element.attrib["max"]) + 1))
                case "worksheet":
                    self._rest.extend(each for each in element if not each.tag.endswith("}sheetData"))
                case "row":
                    if (line := int(float(element.get("r", self._last_line + 1)))) <= self._last_line:
                        raise ValueError(f"row {line} is out of order")
                    yield from ((each, []) for each in range(self._last_line + 1, line))
                    self._last_line = line
                    if is_on(element, "hidden") or float(element.get("ht", usual_height)) < _HEIGHT_MIN_POINTS:
                        self.hidden[line], marks_hidden = _HIDDEN, True
                    if is_on(element, "outlineLevel"):
                        grouped.append(line)
                    is_collapsed |= is_on(element, "collapsed")
                    yield line, self._cells(line, element)
        if is_collapsed and not marks_hidden:  # LibreOffice hides a closed group even if its rows do not say so.
            self.hidden |= dict.fromkeys(grouped, _HIDDEN)

    def _cells(self, line: int, row: Element) -> list[str]:
        book, texts = self._book, list[str]()
        for cell in row.findall(book.namespace + "c"):
            name, style = cell.get("r"), cell.get("s")
            column = column_index_from_string(name.rstrip("0123456789")) if name else len(texts) + 1
            saved, formula = cell.findtext(book.namespace + "v"), cell.find(book.namespace + "f")
            text, is_struck = self._text(cell, saved or "", book.patterns.get(style or "0", "General"))
            # LibreOffice gives a cell without a style that of its row or column.
            is_struck |= not style and (column in self._struck_columns or row.get("s") in book.striking)
            if text and (is_struck or (style or "0") in book.striking):
                self.hidden[line] = _HIDDEN
            if formula is not None and formula.get("t") in ("array", "dataTable"):
                _, _, right, bottom = range_boundaries(formula.attrib["ref"])
                self._formula_ends |= dict.fromkeys(range(column, (right or column) + 1), bottom or line)
            if formula is not None or line <= self._formula_ends.get(column, 0):
                text = book.formula_text(text, is_saved=bool(text) or (saved == "" and cell.get("t") == "str"))
            texts += [""] * (column - len(texts))
            texts[column - 1] = text
        return texts

    def _text(self, cell: Element, saved: str, pattern: str) -> tuple[str, bool]:
        text, is_struck = saved, False
        match cell.get("t", "n"):
            case "n" if saved:
                return number_text(float(saved), pattern, self._book.epoch), False
            case "d" if saved:
                return date_text(from_ISO8601(saved), pattern), False
            case "b" if saved:
                return "FALSE" if saved in ("0", "false") else "TRUE", False
            case "s" if saved:
                text, is_struck = self._book.strings[int(saved)]
            case "inlineStr" if (item := cell.find(self._book.namespace + "is")) is not None:
                text, is_struck = self._book.string(item)
        if "_x" in text:
            text = _ESCAPE.sub(lambda found: chr(int(found[1], 16)), text)
        return doubtful(text, _UNSHOWN) if text and not shows_text(pattern) else text, is_struck

    def merged(self) -> dict[int, list[int]]:
        """By line, the cells that are merged with one above."""
        merged: dict[int, list[int]] = {}
        for each in self._rest.iterfind("{*}mergeCells/*"):
            column, top, _, bottom = range_boundaries(each.attrib["ref"])
            for below in range((top or 1) + 1, min(bottom or self._last_line, self._last_line) + 1):
                merged.setdefault(below, []).append((column or 1) - 1)
        return merged

    def apply_rules(self, rows: Iterator[TextRow]) -> None:
        rules = [*rules_of(self._rest, self._book.parts(self._path, "table"), self._book.styles)]
        for line, cells in rows if rules else ():
            if verdicts := {rule.verdict(line, cells) for rule in rules} - {False}:
                self.hidden.setdefault(line, _HIDDEN if True in verdicts else _RULED)
