"""The routes of a cluster whose state machine is a ``Log``."""
