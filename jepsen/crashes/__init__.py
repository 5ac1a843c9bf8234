"""Crash-consistency testing of a node's files.

A seeded workload (:mod:`plan`, :mod:`workload`) exercises storage and acknowledges each durable step.
:mod:`judge` recovers what a crash left and compares it with the plan. :mod:`crash_states` and :mod:`explore` enumerate
crash states in memory. :mod:`real` runs the workload and the check on a real disk, for external crash-injection tools.
"""
