"""Gives the application its label, which would otherwise be ``django``, and prepares ``runserver``."""

from django.apps import AppConfig

from ..runtime.application import hosts


class FencepostConfig(AppConfig):  # type: ignore[misc]  # Django has no types.
    name = "fencepost.django"
    label = "fencepost"

    def ready(self) -> None:
        if hosts.is_reloader_parent():  # This process never imports wsgi.py.
            hosts.spare_child()
