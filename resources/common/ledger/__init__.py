"""The fence and the deduplication that fenced resources store."""
