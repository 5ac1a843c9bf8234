"""The contract tests on a real S3 server."""

from collections.abc import Awaitable, Callable

import pytest

from fencepost.outbox.resource import Resource

from ...servers.s3 import S3Server, s3, s3_server
from ..contract import FencedContract
from ..s3_subjects import S3Subject
from ..subjects import Subject

__all__ = ["s3", "s3_server"]

pytestmark = [pytest.mark.servers, pytest.mark.endure]

SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.endure) for seed in range(1, 8))]


class TestS3(FencedContract):
    @pytest.fixture
    def subject(self, s3: S3Server) -> S3Subject:
        return S3Subject(s3)

    @pytest.mark.parametrize("seed", SEEDS)
    async def test_random_attempts_by_random_leaders_never_change_a_successful_result(
        self, subject: Subject, nodes: Callable[..., Awaitable[Resource]], seed: int
    ) -> None:
        """Most seeds run only in the long tests, because the server is slow and answers one request at a time."""
        await super().test_random_attempts_by_random_leaders_never_change_a_successful_result(subject, nodes, seed)
