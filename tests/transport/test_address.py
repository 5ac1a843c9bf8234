"""Wildcard addresses are never handed out."""

import pytest

from fencepost.transport.address import dialable


@pytest.mark.parametrize("host", ["0.0.0.0", "0", "[::]", "[::0]", "[0:0:0:0:0:0:0:0]"])
def test_wildcard_host_is_replaced_by_the_first_concrete_host(host):
    assert dialable(f"{host}:7101", "0.0.0.0:7001", "[::1]:7001") == "[::1]:7101"
    assert dialable(f"{host}:7101") == ""


@pytest.mark.parametrize("address", ["10.0.0.0:7101", "[::1]:7101", "n0:7101", ""])
def test_other_addresses_are_unchanged(address):
    assert dialable(address, "other:7001") == address
