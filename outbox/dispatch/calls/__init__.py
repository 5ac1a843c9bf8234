"""Calls to a resource: where they run, how long they may take, and what their answers mean."""
