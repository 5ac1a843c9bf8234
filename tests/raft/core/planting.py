"""Re-exports the simulator's helper that plants a fault in the running core."""

from __future__ import annotations

from fencepost.jepsen.proof.planting import planted

__all__ = ["planted"]
