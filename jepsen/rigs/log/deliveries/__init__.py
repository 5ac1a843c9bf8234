"""The deliveries of a ``Log`` under faults, with retention, rebuilds and a restore."""
