"""Starts real nodes on this machine, and reads their logs and ledgers. The demo and the tests use it."""
