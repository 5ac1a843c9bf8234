"""The contract tests on a real PostgreSQL server, with both kinds of deduplication."""

import pytest

from fencepost.resources.postgres.tables import Dedupe

from ...servers.postgres import PostgresServer, postgres, postgres_server
from ..contract import FencedContract
from ..query_contract import Nodes
from ..server_subjects import PostgresSubject

__all__ = ["postgres", "postgres_server"]

pytestmark = [pytest.mark.slow, pytest.mark.servers]


class TestTable(FencedContract):
    @pytest.fixture
    def subject(self, postgres: PostgresServer) -> PostgresSubject:
        return PostgresSubject(postgres, Dedupe.TABLE)

    @pytest.mark.parametrize("seed", range(2))
    async def test_random_attempts_by_random_leaders_never_change_a_successful_result(
        self, subject: PostgresSubject, nodes: Nodes, seed: int
    ) -> None:
        """Runs only two seeds, because the tests of the other ``dedupe`` setting already run all seeds."""
        await super().test_random_attempts_by_random_leaders_never_change_a_successful_result(subject, nodes, seed)


@pytest.mark.endure
class TestOrderedLane(FencedContract):
    @pytest.fixture
    def subject(self, postgres: PostgresServer) -> PostgresSubject:
        return PostgresSubject(postgres, Dedupe.ORDERED_LANE)
