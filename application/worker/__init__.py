"""Serves the handlers of an outbox to a cluster that runs elsewhere."""
