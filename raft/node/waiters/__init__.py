"""Requests that wait for Raft, a module per kind. Each gets exactly one result through its sink, by a deadline."""
