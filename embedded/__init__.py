"""A node in your program: ``Node``, ``Log`` and ``Node.single``."""
