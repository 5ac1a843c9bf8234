"""What the log decides about the application's machine (docs/reference/machines.md)."""
