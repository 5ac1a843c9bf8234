"""A machine on disk that keeps its state in an SQLite database."""
