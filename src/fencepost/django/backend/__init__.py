"""A database backend that runs Django on the connection of a ``SqliteMachine`` (docs/reference/django.md)."""
