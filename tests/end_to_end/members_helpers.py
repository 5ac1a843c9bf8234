"""Helpers that test_members.py shares with other tests."""

from __future__ import annotations

SMALL = """
[snapshots]
entries = 150
retained = 20
chunk = "4KiB"
[storage]
segment = "64KiB"
"""
"""Snapshots soon and often, and a log that is soon too short for a new node."""
