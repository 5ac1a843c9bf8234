"""The simulated clients, operators and lease holders."""
