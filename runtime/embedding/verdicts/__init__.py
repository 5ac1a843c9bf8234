"""What the log decides about the application's machine (docs/machines.md)."""
