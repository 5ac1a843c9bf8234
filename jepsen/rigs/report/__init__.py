"""Charts of simulation results: ``python -m fencepost.jepsen.rigs.report``."""
