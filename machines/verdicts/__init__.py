"""What the log decides about the application's machine (docs/contributing/machines.md)."""
