"""Runs the application's machine, in memory or on disk, behind one interface (docs/contributing/machines.md)."""
