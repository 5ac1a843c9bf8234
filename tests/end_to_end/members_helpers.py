"""Node settings for tests in which a new member must catch up from a snapshot."""

SMALL = """
[snapshots]
entries = 150
retained = 20
chunk = "4KiB"
[storage]
segment = "64KiB"
"""
"""Settings that make a node take snapshots often and keep only a short log."""
