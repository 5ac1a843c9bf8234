"""Runs real processes under faults and judges what they did."""
