"""Reads back what each kind of resource has recorded, for ``check_ledger`` in resources/common/ledger/audit.py.

A node never reads a whole ledger. The reader for SQLite is beside ``check_ledger``, because the demo needs it.
"""
