"""Coordination entries as ``fencepost log`` shows them."""

import json

import pytest

from fencepost.cli.entries import entry_json, summary
from fencepost.raft.coordination.codec import Checkpoint, Expire, Grant, Resign, Revoke, encode
from fencepost.raft.coordination.protocol import lease_key
from fencepost.raft.core.entry import Entry, EntryKind

KEY = lease_key(b"\xab" * 16, 17)


@pytest.mark.parametrize(
    ("change", "line"),
    [
        (Grant(1, KEY, "jobs", 1000, "web-1", True), "lease.grant abababab/17: jobs for web-1"),
        (Revoke(1, KEY), "lease.revoke abababab/17"),
        (Expire(1, KEY, 2, 1), "lease.expire abababab/17"),
        (Resign(1, KEY, "1.2"), "lease.resign abababab/17"),
        (Checkpoint(1, KEY, "1.2", 1, b"\xff"), "lease.checkpoint abababab/17"),
    ],
)
def test_each_change_names_its_lease(change, line):
    row = entry_json(Entry(3, 1, EntryKind.COORDINATION, 0, encode(change)))
    assert summary(json.loads(json.dumps(row))) == line
