"""Notices when a replay of the log gives other results than the entries had at first."""
