"""An application whose state machine is on disk: its store, its place in a node, and a model to compare it with."""
