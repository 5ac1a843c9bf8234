"""Runs a small shop on real processes, and judges fencepost from outside. jepsen/README.md has the rules."""
