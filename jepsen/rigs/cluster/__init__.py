"""Fault testing with real processes: three nodes and three resources.

The seed chooses commands and faults, but timing is real, so runs differ. The resource properties of
``jepsen/invariants`` are checked on the records afterwards.
"""
