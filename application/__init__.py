"""An application's side of the outbox: its effects, and the hosts that run their handlers."""
