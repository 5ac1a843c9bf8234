"""A fault matrix for users' handlers and resources, published as ``fencepost.testing``."""
