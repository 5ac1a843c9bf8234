"""Scripts read the types of log entries, so renaming a class must not rename them."""

from fencepost.cli.entries import TYPES

NAMES = """
command dispatch outcome activation election cancel redrive resolve discard expiry tick retention uncertain definitions
enqueue retry losses abandon redo place many begin-cancel end-cancel replace late dismiss-contradiction lost-ending
lease.grant lease.revoke lease.expire lease.resign lease.checkpoint
"""


def test_types_of_entries_keep_their_names():
    assert sorted(TYPES.values()) == sorted(NAMES.split())
