"""``Log``: a ready state machine that keeps numbered records."""
