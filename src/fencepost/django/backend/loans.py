"""Puts the machine's connection in the place of Django's, on this thread and for one call."""

import sqlite3
from collections.abc import Callable
from typing import Any

from django.apps import apps
from django.db import DataError, IntegrityError, NotSupportedError, connections

from ...base.errors import ConfigurationError
from ...machines.sqlite.alchemy.driver import Driver
from ...machines.sqlite.connection import Connection
from ...machines.sqlite.statements import refused
from ...machines.sqlite.writer import Writer
from .lent import Lent

_REJECTING = (IntegrityError, DataError, NotSupportedError)


def run[R](db: object, function: Callable[[Any], R]) -> R:
    if not isinstance(db, Connection):
        return function(db)
    aliases = [alias for alias, each in connections.settings.items() if each["ENGINE"] == __package__]
    if len(aliases) != 1:
        raise ConfigurationError(f"{len(aliases)} databases have the ENGINE {__package__}", next_step="give it to one")
    if not hasattr(db, "has_django_functions"):
        raise ConfigurationError("Django's SQL functions are missing", next_step="pass on_connect=add_django_functions")
    if isinstance(db, Writer) and not db.is_recording:
        remedy = 'pass apply_on="leader"; if you have, the finding switch-waits says what the cluster lacks'
        raise refused("Django's ORM on every node", f"the replicas would differ; {remedy}")
    if apps.is_installed("django.contrib.contenttypes"):  # Its cache may hold a row that was rolled back.
        apps.get_model("contenttypes", "ContentType").objects.clear_cache()
    driver, outside = Driver(db), connections[aliases[0]]
    connections[outside.alias] = connection = Lent(driver, outside.settings_dict, outside.alias)
    driver.is_connected = True
    try:
        result = function(connection)
        connection._rollback()  # Roll back a transaction that was left open, as closing a connection would.
        db.transactions.close(driver.level)
    except _REJECTING as error:
        if not isinstance(db, Writer):
            raise
        kind = next(each for each in _REJECTING if isinstance(error, each))
        raise getattr(sqlite3, kind.__name__)(*error.args[:1]) from error
    finally:
        connections[outside.alias] = outside
        db.transactions.abandon(driver.level)
    return result
