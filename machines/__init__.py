"""Runs an application's state machine on each node, and compares the replicas."""
