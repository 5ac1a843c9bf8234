"""Holds one folder per kind of resource. The class ``Settings`` in a folder's ``settings.py`` registers that kind."""
