"""The smallest program for the harness. Each ticket has a random code, and the second release adds a column."""

import sqlite3
import uuid
from contextlib import closing

from fencepost import SqliteMachine


def create(path):
    with closing(sqlite3.connect(path)) as db:
        db.executescript("CREATE TABLE tickets (writer, step, code); INSERT INTO tickets VALUES ('old', 0, '')")


def issue(db, context, proposal: tuple[str, int]) -> str:
    db.execute("INSERT INTO tickets (writer, step, code) VALUES (?, ?, ?)", (*proposal, code := uuid.uuid4().hex))
    return code


def machine(path, release, **options):
    return SqliteMachine(path, apply=issue, migrations=["ALTER TABLE tickets ADD price"][:release], **options)


def check(path, answers):
    issued = [(writer, step, code) for writer, codes in answers.items() for step, code in enumerate(codes)]
    with closing(sqlite3.connect(path)) as db:
        assert sorted(db.execute("SELECT writer, step, code FROM tickets")) == sorted([("old", 0, ""), *issued])
