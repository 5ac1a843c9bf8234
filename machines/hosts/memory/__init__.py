"""Runs a machine in memory, on the node's loop."""
