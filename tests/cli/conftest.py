"""Fixtures for the CLI tests. Starting a node takes longer than most tests, so a module shares its clusters."""

from collections.abc import Iterator

import pytest
import uvloop

from .nodes import THREE, Cluster


def _shared(name: str, *voters: tuple[str, ...], **options: object) -> tuple[object, object]:
    """Make two fixtures. One runs a cluster per module. The other, ``name``, resets that cluster for each test."""

    @pytest.fixture(scope="module", name=f"running_{name}")
    def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
        with Cluster(tmp_path_factory.mktemp(name), *voters, **options) as cluster:
            yield cluster

    @pytest.fixture(name=name)
    def borrowed(request: pytest.FixtureRequest) -> Cluster:
        cluster = request.getfixturevalue(f"running_{name}")
        cluster.begin_test()
        return cluster

    return running, borrowed


# One node with the resources ledger, bank and mail. The tests of a module must use different operation ids.
running_cluster, cluster = _shared("cluster", handlers=True)
# Three nodes with a ledger, led by n2. Tests must not change the members or the leader.
running_trio, trio = _shared("trio", THREE)
# Three nodes with a ledger, led by n2. n3 has never started.
running_degraded, degraded = _shared("degraded", THREE, down=("n3",))
# Only n1 of three nodes runs.
running_minority, minority = _shared("minority", THREE, leader="", down=("n2", "n3"))
# n1 and n2 of three nodes run, and have not held an election yet.
running_leaderless, leaderless = _shared("leaderless", THREE, leader="", down=("n3",))


@pytest.fixture
def fresh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Like ``cluster``, for one test alone."""
    with Cluster(tmp_path_factory.mktemp("fresh"), handlers=True) as cluster:
        yield cluster


def pytest_asyncio_loop_factories(item):
    """Nodes in the test process run on the same event loop implementation as in production."""
    return {"uvloop": uvloop.new_event_loop}
