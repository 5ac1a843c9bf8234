"""An alias of ``raft.handlers``."""

from ..handlers import ClaimContext, EffectContext, Permanent, Retryable

__all__ = ["ClaimContext", "EffectContext", "Permanent", "Retryable"]
