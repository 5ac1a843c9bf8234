"""The backend that Django loads for ``ENGINE``. Outside the machine, it connects only to an in-memory test database."""

import warnings

from django.core.exceptions import ImproperlyConfigured
from django.db import OperationalError
from django.db.backends.sqlite3 import base, features

_OUTSIDE = "this database is a SqliteMachine, so Django can use it only in a function that with_django wraps"
# makemigrations goes on without the database, but it would warn each time.
warnings.filterwarnings("ignore", f"Got an error checking a consistent migration history.*{_OUTSIDE}")


class OutsideMachine(ImproperlyConfigured, OperationalError):  # type: ignore[misc]  # Django has no types.
    """Raised if Django uses the database outside the machine.

    ``runserver`` tolerates an ``ImproperlyConfigured``, and ``makemigrations`` and the checks an ``OperationalError``.
    """


class Features(features.DatabaseFeatures):  # type: ignore[misc]  # Django has no types.
    supports_json_field = True  # Otherwise Django would query the database for this, even in manage.py check.


class DatabaseWrapper(base.DatabaseWrapper):  # type: ignore[misc]  # Django has no types.
    features_class = Features
    # Skip Django's check for a running event loop. Its advice to use a thread would hide the real error.
    cursor = base.DatabaseWrapper.cursor.__wrapped__

    def ensure_connection(self) -> None:
        if not self.is_in_memory_db():
            raise OutsideMachine(f"{_OUTSIDE}: in apply or a query, before it returns, or in a django_migration")
        super().ensure_connection()
