"""``Outbox.database``: Python handlers that run in a fenced transaction on the application's own connection."""
