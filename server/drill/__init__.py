"""Keeps a cluster that was restored for a drill away from the targets of the living one (docs/recovery-recipes.md)."""
