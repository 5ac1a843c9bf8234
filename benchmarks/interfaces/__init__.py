"""Each feature through each interface that offers it. ``features.py`` has the rows, and ``callers/`` the columns."""
