"""Moves leadership to the fit voter with the highest ``node.priority``."""
