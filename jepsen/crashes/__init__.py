"""Crash-consistency testing of a node's files.

A seeded workload (:mod:`plan`, :mod:`life`) exercises storage and acknowledges each durable step. :mod:`judge` recovers
what a crash left and compares it with the plan. :mod:`aftermath` and :mod:`explore` enumerate crash states in memory;
:mod:`real` runs both halves on a real disk, for external crash-injection tools.
"""
