"""A ``Log`` under faults, in five real processes and in the simulation (``make log``)."""
