"""Keeps a restored or recovered cluster from all work until an operator releases it (docs/backup.md)."""
