"""What a node counts about its machine, for the metrics. Proposals are counted by the batch."""

from ...base.measures import EFFECT_BOUNDS_S, Seconds
from ...base.units import SECOND
from ..applying.batches import Batch


class MachineMeasures:
    def __init__(self) -> None:
        self.proposals = self.rejections = self.reads = 0
        self.batches = Seconds(EFFECT_BOUNDS_S)
        self.counted_index = 0
        """Batches that begin at or before this index are not counted, or a replay would look like a burst."""
        self._rejected = 0

    def add(self, first_index: int, batch: Batch, rejected: int, took_ns: int) -> None:
        """``rejected`` is the machine's total so far."""
        if batch.results and first_index > self.counted_index:
            self.proposals += len(batch.results)
            self.rejections += rejected - self._rejected
            self.batches.observe(took_ns / SECOND)
        self.counted_index, self._rejected = max(self.counted_index, batch.last_index), rejected
