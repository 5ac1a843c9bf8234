"""``fencepost demo``: injects faults into real nodes and verifies the files they leave."""
