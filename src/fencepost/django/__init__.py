"""A Django application whose migrations create fencepost's tables. Add it to ``INSTALLED_APPS``."""
