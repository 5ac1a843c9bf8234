"""Coordination and access entries as ``fencepost log`` shows them."""

import json

import pytest

from fencepost.cli.entries import entry_json, summary
from fencepost.leases.state.codec import Checkpoint, Expire, Grant, Resign, Revoke, encode
from fencepost.leases.state.protocol import lease_key
from fencepost.raft.core.entry import Entry, EntryKind
from fencepost.raft.node.apply.cluster import CreateToken, encode_change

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
def test_each_lease_entry_is_shown_with_the_lease_that_it_changes(change, line):
    row = entry_json(Entry(3, 1, EntryKind.COORDINATION, 0, encode(change)))
    assert summary(json.loads(json.dumps(row))) == line


def test_a_token_is_shown_without_its_hash():
    change = CreateToken("shop", "5e" * 32, ("read",), "admin")
    row = entry_json(Entry(3, 1, EntryKind.CLUSTER, 0, encode_change(change)))
    assert summary(row) == "token.create shop"
    assert change.sha256 not in json.dumps(row)
