"""Saves a list of payouts in the ways that spreadsheets and people do."""

import csv
import io
import re
import shlex
from datetime import date
from decimal import Decimal
from typing import NamedTuple

from openpyxl import Workbook


class Payout(NamedTuple):
    id: str
    payee: str
    account: str
    amount: Decimal
    due: date


def _marks(group, point, text="{}"):
    def write(amount):
        digits = f"{abs(amount):,.2f}".translate({ord(","): group, ord("."): point})
        return "-" * (amount < 0) + text.format(digits)

    return write


NUMBERS = {
    "plain": str,
    "general": lambda amount: f"{amount.normalize():f}",
    "thousands": _marks(",", "."),
    "dollars": _marks(",", ".", "${}"),
    "accounting": lambda amount: f" $({-amount:,.2f})" if amount < 0 else f" ${amount:,.2f} ",
    "german": _marks(".", ","),
    "german general": lambda amount: f"{amount.normalize():,f}".translate({44: ".", 46: ","}),
    "euros": _marks(".", ",", "{} €"),
    "french": _marks("\u00a0", ","),
    "swiss": _marks("'", ".", "CHF {}"),
}
DATES = {
    "iso": "%Y-%m-%d",
    "german": "%d.%m.%Y",
    "british": "%d/%m/%Y",
    "american": "%-m/%-d/%Y",
    "short american": "%-m/%-d/%y",
    "named": "%d-%b-%y",
    "long": "%B %-d, %Y",
    "japanese": "%Y/%m/%d",
}
EXTRAS = (
    *("title", "empty rows", "empty column", "footer", "capitals", "total above", "total below", "subtotals"),
    *("other total", "header ends with separator"),
)


class Form(NamedTuple):
    numbers: str = "plain"
    """``cells`` stands for a workbook's own numbers and dates."""
    dates: str = "iso"
    extras: tuple[str, ...] = ()
    separator: str = ","
    """Empty for a workbook."""
    encoding: str = "utf-8"


def saved(payouts, form):
    """The bytes of the file, and the lines that have a total."""
    number = float if form.numbers == "cells" else NUMBERS[form.numbers]

    def cells(each):
        return [
            *each[:3],
            number(each.amount),
            each.due if form.dates == "cells" else each.due.strftime(DATES[form.dates]),
        ]

    def total(label, part):
        totals.append([label, "", "", number(sum(each.amount for each in part)), ""])
        return [totals[-1]]

    has, totals, rows = form.extras.__contains__, [], []
    for part in (payouts[: len(payouts) // 2], payouts[len(payouts) // 2 :]):
        rows += [*map(cells, part), *total("Subtotal", part) * has("subtotals"), *[[""] * 5] * has("empty rows")]
    rows = total("Total", payouts) * has("total above") + rows + total("Summe", payouts) * has("total below")
    rows += total("Heildarupphæð", payouts) * has("other total") + [["Exported on 8 January"]] * has("footer")
    header = [name.capitalize() if has("capitals") else name for name in Payout._fields]
    rows = [["Payouts of February"], []] * has("title") + [header + [""] * has("header ends with separator"), *rows]
    lines = {line for line, row in enumerate(rows, 1) if any(row is each for each in totals)}
    rows = [[""] * has("empty column") + row for row in rows]
    if not form.separator:
        return workbook(rows), lines
    csv.writer(text := io.StringIO(), delimiter=form.separator).writerows(rows)
    return text.getvalue().encode(form.encoding), lines


def workbook(rows, formats=None, **more_sheets):
    """``formats`` has number formats by the name of a cell."""
    book = Workbook()
    for sheet, content in [
        (book.active, rows),
        *((book.create_sheet(name), each) for name, each in more_sheets.items()),
    ]:
        for row in content:
            sheet.append([None if cell == "" else cell for cell in row])
    for name, pattern in (formats or {}).items():
        book.active[name].number_format = pattern
    book.save(data := io.BytesIO())
    return data.getvalue()


def advised(message, line, payouts, totals):
    """The options that a doubt's message gives to someone who knows what the file means."""
    if "may be a total" in message:
        return re.search(rf"for a {'total' if line in totals else 'command'}, pass (\S+ \d+)", message)[1].split()
    if "not UTF-8" in message:
        return re.search(r"--encoding \w+", message)[0].split()
    meant = {each.amount for each in payouts} | {each.due.isoformat() for each in payouts}
    choices = re.findall(r"for (-?[\d.]+|[\d-]{10}), pass ([^;\n]+)", message)
    (options,) = {options for value, options in choices if (value if "-" in value[1:] else Decimal(value)) in meant}
    return shlex.split(options)
