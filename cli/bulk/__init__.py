"""Submitting many commands from a file."""
