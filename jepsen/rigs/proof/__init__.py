"""Runs many seeds and every planted fault, and reports on them."""
