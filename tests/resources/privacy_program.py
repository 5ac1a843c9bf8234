"""Handlers that put their payload into their results, their errors and their SQL."""

from sqlalchemy import create_engine, text
from sqlalchemy.orm import sessionmaker

from fencepost import Outbox, Permanent, Retry, Retryable


def act(context, payload: dict) -> str:
    note = payload["note"]
    if payload["how"] == "refuse":
        raise Permanent(note)
    if payload["how"] == "defer":
        raise Retryable(f"{note}: later")
    if payload["how"] == "raise":
        try:
            int(note)
        except ValueError as cause:
            error = KeyError(note)
            error.add_note(note)
            raise ExceptionGroup(note, [error]) from cause
    return note


def claim(context) -> None:
    with open("note.txt") as file:
        raise RuntimeError(file.read())


outbox = Outbox()
outbox.handlers("worker", guarantee="keyed", retry=Retry(backoff_s=0.01))
outbox.effect("act", resource="worker")(act)
outbox.database("database", connect=sessionmaker(create_engine("sqlite:///shop.db")))


@outbox.effect("act", resource="database")
def store(context, payload: dict, session) -> str:
    table = "notes" if payload["how"] == "succeed" else "missing"
    session.execute(text("CREATE TABLE IF NOT EXISTS notes (note)"))
    session.execute(text(f"INSERT INTO {table} VALUES (:note)"), {"note": payload["note"]})
    return payload["note"]
