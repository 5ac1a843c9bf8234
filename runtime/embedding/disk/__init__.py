"""State machines on disk."""
