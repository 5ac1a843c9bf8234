"""Gives the application its label, which would otherwise be ``django``."""

from django.apps import AppConfig


class FencepostConfig(AppConfig):  # type: ignore[misc]  # Django has no types.
    name = "fencepost.django"
    label = "fencepost"
