"""Tells which styles and rules of a workbook are known to leave a row as it is, and which may strike it through."""

import re
from collections.abc import Iterator
from typing import NamedTuple
from xml.etree.ElementTree import Element

lazy from openpyxl.utils import column_index_from_string, range_boundaries

from .cell_formats import is_plain
from .damage import Doubtful

_PLAIN_PARTS = {"font", "rPr", "fill", "border", "numFmt", "alignment", "protection", "extLst"}
_SIMPLE = re.compile(r'(?:(\$?)([A-Z]+)(\d+))(?: *(=|<>) *(?:"([^"\d]*)"|(TRUE|FALSE)(?:\(\))?))?')
"""A condition that compares a cell with a word or a truth value, or that is only a cell, such as a check box."""


def is_on(element: Element | None, attribute: str, default: str = "0") -> bool:
    return element is not None and element.get(attribute, default) not in ("0", "false")


def listed(styles: Element, name: str) -> list[Element]:
    """The entries of a list of styles. Some programs wrap one in a choice between their own form and the usual one."""
    return [next(each.iterfind("{*}Fallback/*"), each) for each in styles.iterfind(f"{{*}}{name}/*")]


def is_plain_style(*parts: Element) -> bool:
    """Whether a font, a border and the like show a value, and draw no line through it."""
    return all(
        part.tag.rpartition("}")[2] in _PLAIN_PARTS
        and not is_on(part.find("{*}strike"), "val", "1")
        and not (
            (is_on(part, "diagonalUp") or is_on(part, "diagonalDown")) and part.find("{*}diagonal[@style]") is not None
        )
        and is_plain(part.get("formatCode", ""))
        for part in parts
    )


class Rule(NamedTuple):
    """A conditional format or a table's style that is not plain, in one range of cells."""

    columns: slice
    lines: range
    test: tuple[int, set[str], bool] | None = None
    """A column, some texts, and whether the rule applies if the cell is one of them. None for any other condition."""

    def verdict(self, line: int, cells: list[str]) -> bool | None:
        """Whether the rule applies to a value of this row, or None if that is not known."""
        if line not in self.lines or not any(cells[self.columns]):
            return False
        if self.test is None:
            return None
        at, texts, if_equal = self.test
        cell = cells[at] if at < len(cells) else ""
        return None if isinstance(cell, Doubtful) else (cell.casefold() in texts) == if_equal


def rules_of(sheet: Element, tables: list[Element], styles: Element) -> Iterator[Rule]:
    unusual = {str(at) for at, each in enumerate(listed(styles, "dxfs")) if not is_plain_style(*each)}
    # A rule in Excel's newer form, as for one that reads another sheet, contains its style and its range.
    for group in sheet.iterfind(".//{*}conditionalFormatting"):
        areas = (group.get("sqref") or group.findtext("{*}sqref", "")).split()
        for rule in group.iterfind("{*}cfRule"):
            if rule.get("dxfId") in unusual or not is_plain_style(*rule.iterfind("{*}dxf/*")):
                test = _test(rule, areas)
                yield from (Rule(*_bounds(area), test) for area in areas)
    for table in tables:
        names = {each.get("name") for each in table.iterfind("{*}tableStyleInfo")}
        parts = (part for each in listed(styles, "tableStyles") if each.get("name") in names for part in each)
        if unusual & {each.get("dxfId", each.get("dataDxfId")) for each in (*parts, *table.iter())}:
            yield Rule(*_bounds(table.attrib["ref"]))


def _bounds(area: str) -> tuple[slice, range]:
    left, top, right, bottom = range_boundaries(area)
    return slice((left or 1) - 1, right), range(top or 1, (bottom or 1 << 32) + 1)


def _test(rule: Element, areas: list[str]) -> tuple[int, set[str], bool] | None:
    """A condition is written for the first cell of its ranges, and moves with the cell unless it has a ``$``."""
    bounds, formula = [*map(_bounds, areas)], rule.findtext("{*}formula", "")
    (columns, lines), kind = bounds[0], rule.get("operator", rule.get("type"))
    if kind == "equal":
        formula = f"{areas[0].partition(':')[0]}={formula}"
    if kind not in ("equal", "expression") or not (found := _SIMPLE.fullmatch(formula)):
        return None
    is_fixed, column, line, comparison, word, truth = found.groups("")
    is_one_column = all(each == slice(columns.start, columns.start + 1) for each, _ in bounds)
    if not (int(line) == lines.start == min(each.start for _, each in bounds) and (is_fixed or is_one_column)):
        return None
    texts = {"false", ""} if truth == "FALSE" else {(word or truth).casefold()} if comparison else {"false", "", "0"}
    return column_index_from_string(column) - 1, texts, comparison == "="
