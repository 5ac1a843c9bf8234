"""Gives the application its label, which would otherwise be ``django``, and prepares ``runserver`` and tests."""

from typing import ClassVar

from django.apps import AppConfig
from django.conf import settings
from django.db.models.signals import post_migrate, pre_migrate

from ..application import web_servers
from .syncdb import create_tables


class FencepostConfig(AppConfig):  # type: ignore[misc]  # Django has no types.
    name = "fencepost.django"
    label = "fencepost"
    database_names: ClassVar[dict[str, str]] = {}
    """The name of each database, before a test run replaces it."""

    def ready(self) -> None:
        for signal in (pre_migrate, post_migrate):
            signal.connect(create_tables, sender=self)
        for alias, database in settings.DATABASES.items():  # A test that changes INSTALLED_APPS calls this again.
            self.database_names.setdefault(alias, str(database.get("NAME", "")))
        if web_servers.is_reloader_parent():  # This process never imports wsgi.py.
            web_servers.spare_child()
