"""A Django application whose migration creates the tables of a source. Add it to ``INSTALLED_APPS``."""
