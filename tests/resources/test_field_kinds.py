"""What SQL, templates and typed handlers take the fields of a payload as."""

import sqlite3
from contextlib import closing
from dataclasses import dataclass
from datetime import date
from decimal import Decimal

import pytest

from fencepost.application.type_kinds import kinds_of_type
from fencepost.outbox.resource import Attempt
from fencepost.resources.common.templates.template import NotBindable, Template, Values, field_kinds
from fencepost.resources.postgres.conversions import edits_text
from fencepost.resources.postgres.values import Type, kind_of
from fencepost.resources.sqlite.effect import Statement


@pytest.mark.parametrize(
    ("sql", "kinds"),
    [
        ("INSERT INTO t VALUES (:a, :b, :c, :d)", "text number date unknown"),
        ("INSERT INTO t (due, \"Cents\", name) VALUES (:a, NULLIF(:b, ''), coalesce(:c, 'x'))", "date number text"),
        ("INSERT INTO t (name, cents) SELECT lower(:a), :b WHERE 1", "unknown number"),
        ("UPDATE t SET cents = cents + :a, due = :b WHERE name = :c", "number date text"),
        ("INSERT INTO t (cents) VALUES (:a) ON CONFLICT DO UPDATE SET name = :b", "number text"),
        ("INSERT INTO t (cents, name) VALUES (replace(:a, ',', '.') * 1, :b || 'x')", "unknown unknown"),
    ],
)
def test_sqlite_knows_the_columns_that_get_its_parameters(sql, kinds):
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute("CREATE TABLE t(name VARCHAR(9), cents INTEGER, due DATE, other)")
        statement = Statement("r", "e", sql)
        assert statement.field_kinds() == {"": "unknown"}
        statement.check(connection)
    assert statement.field_kinds() == dict(zip("abcd", kinds.split(), strict=False))


def test_postgres_leaves_a_text_alone_that_its_sql_may_take_apart():
    converted = Type("text", converted_to=(Type("numeric"),))
    assert kind_of(converted, is_edited=edits_text("SELECT NULLIF($1, '')::numeric")) == "number"
    assert kind_of(converted, is_edited=edits_text("SELECT replace($1, '.', '')::numeric")) == "unknown"


def test_a_template_takes_text_only_in_json():
    body = Template('{{"a": "say \\"{a}\\"", "b": {b:integer}, "c": {c}, "d": "{d:date}", "e": {e:json}}}')
    kinds = {"a": "text", "b": "integer", "c": "unknown", "d": "date", "e": "text"}
    assert field_kinds(body, Template("/{operation_id}?b={b}")) == kinds
    assert field_kinds(Template("{payload}")) == {"": "unknown"}


def test_a_date_in_a_template_drops_only_a_time_of_midnight():
    def filled(time):
        return Template("{d:date}").fill(Values(Attempt("a", 1, 1, "e", "", b'{"d": "2027-01-04%s"}' % time, b"", 1)))

    assert filled(b" 00:00:00") == filled(b"T00:00:00") == "2027-01-04"
    with pytest.raises(NotBindable):
        filled(b"T08:00:00")


def test_a_handler_takes_its_fields_by_their_annotations():
    @dataclass
    class Payout:
        payee: str
        amount: Decimal
        due: date | None

    assert kinds_of_type(Payout) == {"payee": "text", "amount": "number", "due": "date"}
    assert kinds_of_type(dict) == {"": "unknown"}


@pytest.mark.slow
def test_a_validator_that_gets_the_text_first_makes_its_field_unknown():
    import pydantic

    class Payout(pydantic.BaseModel):
        cents: int = pydantic.Field(0, alias="Cents", gt=-1)
        amount: Decimal

        @pydantic.field_validator("amount", mode="before")
        @classmethod
        def german(cls, text):
            return text.replace(".", "").replace(",", ".")

    assert kinds_of_type(Payout) == {"cents": "integer", "Cents": "integer", "amount": "unknown"}
