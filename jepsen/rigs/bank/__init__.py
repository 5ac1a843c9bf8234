"""The machine and the handler of ``examples/bank`` in five real processes, under faults (``make bank``)."""
