"""Recognises the cells whose value a spreadsheet has lost."""

import re

_ROUNDED = re.compile(r"\s*[-+]?\d(?:[.,](\d+))?([Ee])\+(\d{2,3})\s*", re.ASCII)
# In any language, most error values are "#", a word in capitals, and "!" or "?". Those for #N/A mostly lack that mark.
_MARKED_ERROR = re.compile(r"#[¡¿]?[^\W\d_][\w/. ]*[!?]")
_UNMARKED_ERRORS = """
N/A NA NV N/D N.D. N/B I/T YOK Н/Д Δ/Υ HIÁNYZIK NENÍ_K_DISPOZICI NEDOSTUPNÝ GETTING_DATA
"""  # noqa: RUF001 - these are Cyrillic and Greek words
# LibreOffice numbers its errors from 501. A column that is too narrow for its number is filled with "#".
_OTHER_ERROR = re.compile(
    r"(?:Err|Erro|Errore|Fehler|Fout|Fel|Feil|Fejl|Virhe|Błąd|Chyba|Hiba|Hata|Ошибка|エラー|错误|錯誤|오류) ?: ?5\d\d"
    rf"|#{{3,}}|#(?:{'|'.join(map(re.escape, _UNMARKED_ERRORS.split()))})"
)


class Doubtful(str):
    """A workbook's cell that may have another value than this."""

    why: str


def doubtful(text: str, why: str) -> Doubtful:
    cell = Doubtful(text)
    cell.why = why
    return cell


def may_be_damaged(text: str) -> bool:
    """A quick test of all the cells of a row at once."""
    return "#" in text or "+" in text or ":" in text


def is_rounded(cell: str) -> bool:
    """Whether the cell is like ``4.00123E+15``, whose last digits are gone. Some programs write 100000 as ``1e+05``."""
    found = _ROUNDED.fullmatch(cell)
    return bool(found and int(found[3]) > len(found[1] or "") and (found[2] == "E" or int(found[3]) > 10))


def is_error_value(cell: str) -> bool:
    """Whether the cell is what a spreadsheet shows in place of a value, such as ``#DIV/0!``, ``#NV`` or ``Err:502``."""
    text = cell.strip().replace("\u00a0", " ")
    return bool(_OTHER_ERROR.fullmatch(text) or (text.isupper() and _MARKED_ERROR.fullmatch(text)))
