"""One folder per kind of resource. The class ``Settings`` in its ``settings.py`` registers it."""
