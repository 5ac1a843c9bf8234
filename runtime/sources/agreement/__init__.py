"""Lets the log and a source notice when the other has forgotten something (docs/backup.md)."""
