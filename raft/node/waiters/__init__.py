"""Requests that wait for Raft, with one module per type of request.

Each request gets exactly one result by a deadline, through a callback object called its sink.
"""
