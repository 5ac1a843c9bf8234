"""Moves leadership to a better voter: one with a higher ``node.priority``, or one that can use every effect."""
