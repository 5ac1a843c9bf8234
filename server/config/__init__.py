"""A node's configuration: its settings, the files that hold them, and reloading."""
