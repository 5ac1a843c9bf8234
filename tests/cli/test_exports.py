"""However a payout file is saved, it gives the clean file's books, or stops before it pays with advice that does."""

import json
import random
import sqlite3
from contextlib import closing
from datetime import date, timedelta
from decimal import Decimal

import pytest

from ..servers.postgres import postgres, postgres_server  # noqa: F401 - fixtures
from ..servers.scripted import scripted  # noqa: F401 - a fixture
from .exports import DATES, EXTRAS, NUMBERS, Form, Payout, advised, saved
from .nodes import Cluster
from .reading import read
from .running import run_json

PAYOUTS = [
    Payout("P-1", "North Mill", "00204816", Decimal("1250.00"), date(2027, 1, 4)),
    Payout("P-2", "Café Süd", "4001234567890123", Decimal("40.00"), date(2027, 2, 11)),
    Payout("P-3", "Hill; Dale, Ltd", "30917745", Decimal("-7625.00"), date(2027, 3, 1)),
    Payout("P-4", "Total Energies", "10000001", Decimal("900.00"), date(2027, 12, 5)),
]
FORMS = [
    *(Form(numbers, separator=";") for numbers in NUMBERS),
    *(Form(dates=dates) for dates in DATES),
    *(Form(extras=(extra,)) for extra in EXTRAS),
    *(Form("cells", "cells", (extra,), "") for extra in EXTRAS),
    Form("euros", "german", EXTRAS, ";", "cp1252"),
    Form("dollars", "american", EXTRAS, "\t", "utf-16"),
    Form("german", "german", EXTRAS, ""),
    Form(separator="|", encoding="utf-8-sig"),
]
TABLE = "CREATE TABLE IF NOT EXISTS payouts(ref TEXT, payee TEXT, account TEXT, amount NUMERIC(12, 2), due DATE)"
SQL = 'effects.pay.sql = "INSERT INTO payouts VALUES (:operation_id, :payee, :account, :amount, :due)"'
BODY = '{{"payee": "{payee}", "account": "{account}", "amount": {amount:number}, "due": "{due:date}"}}'


def bank_of(kind, request, folder):
    """The definition of the resource, and a function that returns its payouts."""
    if kind == "sqlite":

        def rows():
            with closing(sqlite3.connect(folder / "bank.db")) as database:
                return database.execute("SELECT * FROM payouts").fetchall()

        return f'kind = "sqlite"\npath = "{folder}/bank.db"\nschema = "{TABLE}"\n{SQL}', rows
    if kind == "postgres":
        server = request.getfixturevalue("postgres")
        server.query(TABLE)
        return f'kind = "postgres"\nurl = "{server.url}"\n{SQL}', lambda: server.query("SELECT * FROM payouts")
    api = request.getfixturevalue("scripted")

    def calls():
        bodies = ((each.headers["Idempotency-Key"].strip('"'), json.loads(each.body)) for each in api.requests)
        return [(key, *map(body.get, Payout._fields[1:])) for key, body in bodies]

    body = f"effects.pay.body = '{BODY}'" if kind == "template" else ""
    return f'kind = "http"\nurl = "{api.url}"\nguarantee = "keyed"\neffects.pay.path = "/pay"\n{body}', calls


@pytest.mark.slow
@pytest.mark.parametrize(
    "kind", ["sqlite", "template", "whole payload", pytest.param("postgres", marks=pytest.mark.servers)]
)
def test_every_form_gives_the_books_of_the_clean_file(kind, request, tmp_path):
    definition, rows = bank_of(kind, request, tmp_path)

    def books(prefix):
        own = (each for each in rows() if each[0].startswith(prefix))
        return sorted(
            Payout(ref.removeprefix(prefix), payee, account, Decimal(str(amount)), date.fromisoformat(str(due)))
            for ref, payee, account, amount, due in own
        )

    with Cluster(tmp_path, definitions=f"[resources.bank]\n{definition}") as cluster:
        for number, form in enumerate(FORMS):
            if kind == "whole payload" and "capitals" in form.extras:
                continue  # Nothing says how the API spells its fields.
            data, totals = saved(PAYOUTS, form)
            (path := tmp_path / "payouts").write_bytes(data)
            words = ["submit", "bank", "pay", "--bulk", f"@{path}", "--endpoints", cluster.endpoints]
            words += ["--id-prefix", prefix := f"{number}/"]
            while (ran := run_json(*words))[0]:
                assert (ran[0], ran[1]["submitted"], books(prefix), len(words) < 30) == (2, 0, [], True), (form, ran)
                words += [
                    word
                    for each in ran[1]["problems"]
                    for word in advised(each["message"], each["line"], PAYOUTS, totals)
                ]
            assert books(prefix) == PAYOUTS, form
            assert Decimal(ran[1]["sums"]["amount"]["accepted"]) == -5435, form


@pytest.mark.parametrize("seeds", [range(150), pytest.param(range(150, 3000), marks=pytest.mark.slow)])
def test_random_payouts_in_a_random_form_are_read_as_they_were_meant(seeds):
    stopped = 0
    for seed in seeds:
        chance = random.Random(seed)
        places, day_max = chance.choice((0, 2)), chance.choice((3, 300))
        payouts = [
            Payout(
                f"P-{number}",
                chance.choice(("Elm Garage", "1.250", "Sum of Parts", "04.01.2027", 'The "Mill"')),
                f"{chance.randrange(10**9):010}",
                Decimal(chance.randint(-999, 10 ** chance.randint(3, 7)) or 1).scaleb(-places),
                date(2027, 1, 4) + timedelta(chance.randrange(day_max)),
            )
            for number in range(chance.choice((2, 3, 8, 8, 30, 600 if seed % 10 == 0 else 4)))
        ]
        separator, extras = chance.choice((",", ";", "\t", "")), tuple(chance.sample(EXTRAS, chance.randint(0, 4)))
        own = ["cells"] * 8 * (not separator)
        form = Form(chance.choice([*NUMBERS, *own]), chance.choice([*DATES, *own]), extras, separator)
        data, totals = saved(payouts, form)
        kinds = {"payee": "text", "account": "text", "amount": "number", "due": "date"}
        if chance.random() < 0.3:
            kinds |= {"amount": "unknown", "due": "unknown"}
        options = {"declared": {}, "skip_lines": frozenset(), "keep_lines": frozenset()}
        for _ in range(4):
            if not (found := read(data, kinds, **options)).doubts:
                break
            stopped += 1
            for line, message in [(line, each) for line, text in found.doubts.items() for each in text.splitlines()]:
                words = advised(message, line, payouts, totals)
                for option, value in zip(words[::2], words[1::2], strict=True):
                    name = option[2:].replace("-", "_")
                    if name.endswith("line"):
                        options[f"{name}s"] |= {int(value)}
                    elif name == "column":
                        options["declared"].update([value.split("=")])
                    else:
                        options[name] = value
        rows = [
            (*map(row.get, Payout._fields[:3]), Decimal(row["amount"]), date.fromisoformat(row["due"]))
            for row in found.rows
        ]
        assert rows == payouts, (seed, form, found.doubts)
    assert len(seeds) // 10 < stopped < len(seeds)
