"""A fence mode moves from off to observe to enforce, one step at a time and never back."""

from ...raft.core.errors import ModeRefused
from ...raft.ports import FenceMode, ModeReport


def check_step(name: str, found: ModeReport, wanted: FenceMode, quiet_ns: int, now_ns: int) -> bool:
    """Whether the mode must change. Call it inside the atomic step. Raises :class:`ModeRefused`."""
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
    # Clamped at 0, because the write may have been stamped by a server whose clock is ahead of this one.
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
