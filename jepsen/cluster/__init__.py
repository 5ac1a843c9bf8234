"""Starts real nodes and servers on this machine, and reads their logs and ledgers. The demo and the tests use it."""
