"""Whole clusters in one process, on virtual time, with fault injection.

Nodes run the shipped code; processes, clocks, network, disks and resources are simulated. The same seed gives the same
run, event for event.
"""
