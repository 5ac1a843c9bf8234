"""The clients of a cluster, for programs with and without an event loop."""
