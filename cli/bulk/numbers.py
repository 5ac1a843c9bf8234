"""Recognises a spreadsheet's formatted numbers and error values. A target that takes text reports no error."""

import re
import unicodedata

CELL_CHARACTERS_MAX = 40

_CURRENCY_WORDS = """
USD EUR GBP CHF JPY CNY INR CAD AUD NZD SEK NOK DKK PLN CZK HUF RON BRL MXN ZAR RUB TRY KRW SGD HKD
kr Kr Fr Rs Rp Ft zł Kč lei 元 円 원
"""
_UNIT = rf"(?:[A-Z]{{0,2}}¤|%|(?:{'|'.join(_CURRENCY_WORDS.split())})\.?)"
_SIGN = r"[-+\u2212▲△]"  # Japanese accounts mark a negative amount with a triangle.
_GROUPED = r"[1-9]\d{0,2}(?:(?:,\d\d)*(?:,\d{3})+(?:\.\d+)?|(?:\.\d{3})+(?:,\d+)?|(?:[ '\u2019]\d{3})+(?:[.,]\d+)?)"
_DIGITS = rf"(?:{_GROUPED}|\d+(?:[.,]\d+)?|\.\d+)"
_AMOUNT = rf"{_SIGN}?(?:{_UNIT} *{_SIGN}?)?{_DIGITS}(?:[.,]?-)?(?: *{_UNIT})?"
_NUMBER = re.compile(rf"{_AMOUNT}|(?:{_UNIT} *)?\({_AMOUNT}\)")
_PLAIN = re.compile(r"[-+]?\d*\.?\d+", re.ASCII)
_IP_ADDRESS = re.compile(r"\d+(?:\.\d+){3}")
_DIGIT = re.compile(r"\d")
_ARABIC_MARKS = {"\u066a": "%", "\u066b": ".", "\u066c": ","}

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


def is_error_value(cell: str) -> bool:
    """Whether the cell is what a spreadsheet shows in place of a value, such as ``#DIV/0!``, ``#NV`` or ``Err:502``."""
    if "#" not in cell and ":" not in cell:
        return cell == "NaN"  # Data frames write this for a missing value, and PostgreSQL would accept it as a number.
    text = cell.strip().replace("\u00a0", " ")
    return bool(_OTHER_ERROR.fullmatch(text) or (text.isupper() and _MARKED_ERROR.fullmatch(text)))


def is_formatted_number(cell: str) -> bool:
    """Whether the cell is a number such as ``12,50``, ``$12.50``, ``1 220`` or ``(7%)``, and not a plain one."""
    text = cell.strip()
    if len(text) > CELL_CHARACTERS_MAX or _PLAIN.fullmatch(text) or not _DIGIT.search(text):
        return False
    text = text.replace("$", "¤") if text.isascii() else "".join(map(_simplified, text))
    return bool(_NUMBER.fullmatch(text)) and not _IP_ADDRESS.fullmatch(text)


def _simplified(character: str) -> str:
    """ASCII for digits and marks, one character for all currency signs, one for all spaces, and none if invisible."""
    category = unicodedata.category(character)
    if category == "Nd":
        return str(unicodedata.decimal(character))
    if category.startswith(("P", "Sm")):
        return _ARABIC_MARKS.get(character) or unicodedata.normalize("NFKC", character)
    return {"Sc": "¤", "Zs": " ", "Cf": ""}.get(category, character)
