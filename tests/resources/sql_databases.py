"""A SQLite or PostgreSQL database with resources on it, for tests that have no event loop."""

import asyncio
import itertools
import sqlite3
from contextlib import closing

import pytest

from fencepost.resources.sqlite.adapter import SqliteResource
from fencepost.resources.sqlite.effect import SqliteEffect

from .adapters import make_adapter
from .server_subjects import PostgresSubject
from .subjects import SqliteSubject, attempt_of, token


class Database:
    def __init__(self, subject):
        self.subject = subject
        self._runner = asyncio.Runner()
        self.run = self._runner.run
        self._resources = []
        self._indexes = itertools.count(1)

    def sql(self, text):
        if isinstance(self.subject, PostgresSubject):
            return [tuple(row) for row in self.subject.server.query(text)]
        with closing(sqlite3.connect(self.subject.path, isolation_level=None)) as connection:
            return connection.execute(text).fetchall()

    def open(self, resource):
        self._resources.append(resource)
        self.run(resource.open())
        return resource

    def effect(self, sql, **options):
        """Open and claim a resource with this one statement."""
        if isinstance(self.subject, PostgresSubject):
            resource = self.subject.node(effects={"credit": sql}, **options)
        else:
            effects = {"credit": SqliteEffect(sql)}
            resource = make_adapter(SqliteResource, "ledger", path=self.subject.path, effects=effects, **options)
        self.run(self.open(resource).claim(token(1), "n1"))
        return resource

    def send(self, *values):
        """Execute one batch on the newest resource. Each value is the JSON text of one command's ``:v``."""
        numbered = zip(values, self._indexes, strict=False)
        attempts = [attempt_of(f'{{"v":{value}}}'.encode(), f"op{index}", index) for value, index in numbered]
        return self.run(self._resources[-1].execute(token(1), "n1", attempts))

    def states(self, *values):
        return " ".join(outcome.status.name.lower() for outcome in self.send(*values))

    def close(self):
        for resource in self._resources:
            self.run(resource.close())
        self._runner.close()


@pytest.fixture
def pg(postgres):
    with closing(Database(PostgresSubject(postgres))) as database:
        yield database


@pytest.fixture
def lite(tmp_path):
    with closing(Database(SqliteSubject(tmp_path))) as database:
        yield database


@pytest.fixture(params=["lite", pytest.param("pg", marks=pytest.mark.servers)])
def db(request):
    return request.getfixturevalue(request.param)
