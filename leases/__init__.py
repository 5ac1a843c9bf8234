"""Scopes and their leases."""
