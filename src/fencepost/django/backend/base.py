"""What Django loads for the ``ENGINE``, and uses outside the machine. There it connects only to a test's database."""

import warnings
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import OperationalError
from django.db.backends.sqlite3 import base, features

_OUTSIDE = "this database is a SqliteMachine, so Django can use it only in a function that with_django wraps"
# makemigrations goes on without the database, but it would warn each time.
warnings.filterwarnings("ignore", f"Got an error checking a consistent migration history.*{_OUTSIDE}")


class OutsideMachine(ImproperlyConfigured, OperationalError):  # type: ignore[misc]  # Django has no types.
    """``runserver`` tolerates the first of these classes, and ``makemigrations`` and the checks the second."""


class Features(features.DatabaseFeatures):  # type: ignore[misc]  # Django has no types.
    supports_json_field, max_query_params = True, 999  # Django would ask the database for these.


class DatabaseWrapper(base.DatabaseWrapper):  # type: ignore[misc]  # Django has no types.
    features_class = Features

    def ensure_connection(self) -> None:
        if not self.is_in_memory_db():
            raise OutsideMachine(f"{_OUTSIDE}: in apply or a query, before it returns, or in a django_migration")
        super().ensure_connection()

    def cursor(self) -> Any:
        self.ensure_connection()  # On a node's loop, Django would first advise to use a thread, which does not help.
        return super().cursor()
