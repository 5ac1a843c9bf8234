"""The programs with which fencepost itself is tested. They are not in the wheel."""
