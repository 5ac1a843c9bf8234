"""The series behind the query for unfenced calls in docs/reference/resources.md."""

import re

import pytest

from fencepost import Client, Command, Wait
from fencepost.server.http.metrics import scrape
from tests.embedded.support import Post, counting, mailing


@pytest.mark.slow
@pytest.mark.requirement(103)
async def test_calls_to_a_resource_that_checks_no_token_are_counted(tmp_path):
    post = Post()
    cluster = counting(tmp_path, outbox=lambda: mailing(post)[0])
    async with cluster, Client([cluster.settings_of("n1").client]) as client:
        await client.submit(Command("a", "mail", "send", "", {"to": "slow", "cents": 1}), wait=Wait.DONE)
        text = scrape(cluster.nodes["n1"]._started.server)[0].decode()
    assert len(post.calls) == 3
    assert 'fencepost_attempts_total{resource="mail"} 3.0' in text
    assert re.search(r'fencepost_resource_guarantee{guarantee="keyed",.*resource="mail"} 1', text)
