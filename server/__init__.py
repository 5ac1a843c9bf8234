"""One running node: its assembly, its settings and its ports."""
