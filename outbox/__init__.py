"""The replicated outbox: its state, what clients call, and how the leader executes commands."""
