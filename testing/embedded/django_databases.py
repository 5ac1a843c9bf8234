"""Points a source at the test database that Django has put in the place of the one that the source names."""

import os
import sqlite3
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote

lazy from django.db import connections

from ...application.definitions import source_of
from ...base.errors import ConfigurationError
from ...resources.postgres.url import parse, with_defaults
from ...sources.settings import PostgresSource, SqliteSource

_PLACE = ("kind", "path", "url", "url_env", "url_file")
_OF_POSTGRES = ("notify", "ca_file", "cert_file")


def in_test_database(name: str, table: dict[str, Any], stack: ExitStack) -> dict[str, Any]:
    """The source's settings for as long as ``stack`` is open. They stay as they are unless Django runs tests."""
    apps = getattr(sys.modules.get("django.apps"), "apps", None)
    if apps is None or not apps.ready:
        return table
    # Django overwrites the names in its settings. Only our application has seen them before that.
    names = apps.get_app_config("fencepost").database_names if apps.is_installed("fencepost.django") else {}
    source = source_of(name, table).resolved(os.environ)
    rest = {key: value for key, value in table.items() if key not in _PLACE}
    for connection in connections.all():
        current = str(connection.settings_dict["NAME"])
        if (original := names.get(connection.alias, current.removeprefix("test_"))) == current:
            continue
        if isinstance(source, SqliteSource) and connection.vendor == "sqlite":
            if source.path.resolve() == Path(original).resolve():
                path = stack.enter_context(_as_file(connection)) if connection.is_in_memory_db() else current
                return {key: rest[key] for key in rest if key not in _OF_POSTGRES} | {"kind": "sqlite", "path": path}
        elif isinstance(source, PostgresSource) and connection.vendor == "postgresql":
            url = source._server().address(os.environ)
            if with_defaults(parse(url)).get("dbname") == original:
                return rest | {"kind": "url", "url": f"{url}{'&' if '?' in url else '?'}dbname={quote(current)}"}
    return table


@contextmanager
def _as_file(connection: Any) -> Iterator[str]:
    """Move Django's database from memory to a file, and back. In memory, a connection cannot wait for a lock."""
    if connection.in_atomic_block:
        raise ConfigurationError("the test runs in a transaction", next_step="use TransactionTestCase")
    connection.ensure_connection()
    memory, name = connection.connection, connection.settings_dict["NAME"]
    with tempfile.TemporaryDirectory() as folder, closing(sqlite3.connect(path := f"{folder}/test.db")) as file:
        memory.backup(file)
        connection.connection, connection.settings_dict["NAME"] = None, path
        try:
            yield path
        finally:
            connection.close()
            connection.connection, connection.settings_dict["NAME"] = memory, name
            file.backup(memory)
