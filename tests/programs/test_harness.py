"""The harness passes a program that works, and fails one that does not."""

from pathlib import Path

import pytest

from . import harness

pytestmark = [pytest.mark.endure, pytest.mark.servers]

TICKETS = Path(__file__).with_name("tickets.py")


async def test_random_values_pass_if_the_leader_alone_applies(tmp_path):
    await harness.run(TICKETS, [[], []], tmp_path)


async def test_random_values_fail_if_every_node_applies(tmp_path):
    with pytest.raises(AssertionError, match=r"a finding: .*split='\w"):
        await harness.run(TICKETS, [[], []], tmp_path, apply_on="all")
