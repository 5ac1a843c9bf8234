"""Keeps the log in agreement with its counterparts: the sources and the fences (docs/reference/going-back.md).

Like the Raft core, one pure function decides: ``step.step`` takes the log's state and an event, and returns actions.
``events`` defines all three, and ``comparison``, ``stamps``, ``servers`` and ``reused_ids`` hold the longer rules. The
other modules gather facts and carry out actions, and only ``messages`` makes sentences.
"""
