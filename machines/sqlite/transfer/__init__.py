"""Takes a plain SQLite file into a new cluster, and out of a backup. Nothing here runs in a node."""
