"""What a package needs to add a kind of resource, beside ``Resource`` and its values in :mod:`fencepost`."""

from .base.settings import BOOL, DURATION, NAME, PATH, TEXT, choice, count, setting, size
from .resources.common.outcomes import again, failed, succeeded, unknown, unknown_effect
from .resources.common.registration import Finding, ResourceSettings
from .resources.common.shared_settings import VARIABLE, ServerSettings
from .resources.common.templates.template import NotBindable, Template, Values

__all__ = [
    "BOOL",
    "DURATION",
    "NAME",
    "PATH",
    "TEXT",
    "VARIABLE",
    "Finding",
    "NotBindable",
    "ResourceSettings",
    "ServerSettings",
    "Template",
    "Values",
    "again",
    "choice",
    "count",
    "failed",
    "setting",
    "size",
    "succeeded",
    "unknown",
    "unknown_effect",
]
