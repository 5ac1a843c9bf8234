"""Relays commands from a table in the application's database into the log (docs/sources.md)."""
