"""The rules for changing a fence mode, which says how a resource treats writes that carry no fencing token.

Such writes are ignored (off), counted (observe) or refused (enforce). The mode moves in that order, one step at a time
and never back.
"""

from ....base.errors import ModeRefused
from ....outbox.resource import FenceMode, ModeReport


def check_step(name: str, found: ModeReport, wanted: FenceMode, quiet_ns: int, now_ns: int) -> bool:
    """Check a change of the fence mode to ``wanted``. Returns False if the resource is already in that mode.

    Call this inside the transaction that changes the mode. Raises :class:`ModeRefused` if the change is not allowed.
    """
    if wanted is found.mode:
        return False
    if wanted.rank < found.mode.rank:
        raise ModeRefused(
            f"resource {name!r} is in mode {found.mode}, and there is no way back to {wanted}",
            next_step="make the other writers submit commands; a mode cannot be lowered",
        )
    if wanted.rank > found.mode.rank + 1:
        raise ModeRefused(
            f"resource {name!r} is in mode {found.mode}: writes without a token have not been observed yet",
            next_step=f"fencepost resource mode {name} observe",
        )
    # Clamp at 0, because the time of the last unfenced write may come from a server whose clock is ahead of ours.
    quiet_for_ns = max(now_ns - max(found.observed_ns, found.last_unfenced_ns), 0)
    if wanted is FenceMode.ENFORCE and quiet_for_ns < quiet_ns:
        what = "the last write without a token was" if found.last_unfenced_ns else "observed for only"
        seconds = quiet_for_ns / 1e9
        raise ModeRefused(
            f"resource {name!r}: {what} {seconds:.0f} s{' ago' if found.last_unfenced_ns else ''}, and "
            f"{quiet_ns / 1e9:.0f} s without one are required; {found.unfenced} were counted so far",
            next_step="find the other writers, or shorten --after if you know them",
        )
    return True
