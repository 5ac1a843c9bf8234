"""Templates that take their values from a payload."""
