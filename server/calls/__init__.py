"""The parts behind the methods of ``Node``: proposing, reading, following and waiting."""
