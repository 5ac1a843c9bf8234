"""The contract tests of a fenced resource, subclassed for the fake and for each real store."""

import asyncio
import random
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from fencepost.base.errors import DuplicateGeneration, FenceError, StaleLeader, WrongCluster
from fencepost.outbox.resource import AttemptStatus, Fence, Guarantee, Resource
from fencepost.resources.common.ledger.audit import check_ledger

from .query_contract import Nodes, QueryContract
from .subjects import Subject, attempt, token

SUCCEEDED = AttemptStatus.SUCCEEDED
FAILED = AttemptStatus.FAILED
NOT_ATTEMPTED = AttemptStatus.NOT_ATTEMPTED


class FencedContract(QueryContract):
    """The rules of the fence in docs/guarantees.md. ``old`` and ``new`` are two nodes' handles on one store."""

    @pytest_asyncio.fixture
    async def nodes(self, subject: Subject) -> AsyncIterator[Nodes]:
        """Yields a function that opens a node. After the test, all nodes are closed and the ledger is audited."""
        opened: list[Resource] = []

        async def make(name: str = "ledger", cluster_id: str = "cluster") -> Resource:
            resource = subject.node(name, cluster_id)
            await resource.open()
            opened.append(resource)
            return resource

        yield make
        for resource in opened:
            await resource.close()
        if opened:
            assert check_ledger(subject.ledger()) == []
            for name in ("ledger", "mail"):
                accepted = [each.operation_id for each in subject.ledger().operations if each.resource == name]
                assert subject.world(name) == accepted, "dedupe and effect do not agree"

    async def test_the_resource_reports_its_properties(self, nodes: Nodes) -> None:
        resource = await nodes()
        assert resource.guarantee is Guarantee.FENCED
        assert resource.effects == frozenset({"credit"})
        assert resource.batch_limit >= 1
        assert resource.concurrency >= 1
        assert await resource.fence() is None

    # -- claim ---------------------------------------------------------------------------------------

    async def test_claim_returns_the_previous_fence(self, nodes: Nodes) -> None:
        resource = await nodes()
        assert await resource.claim(token(3), "n1") is None
        assert await resource.claim(token(5), "n2") == Fence(token(3), "n1")
        assert await resource.fence() == Fence(token(5), "n2")

    async def test_claim_may_be_repeated_by_its_holder(self, nodes: Nodes) -> None:
        resource = await nodes()
        await resource.claim(token(3), "n1")
        assert await resource.claim(token(3), "n1") == Fence(token(3), "n1")

    @pytest.mark.requirement(21)
    async def test_a_claim_persists_after_the_claiming_node_has_closed(self, subject: Subject, nodes: Nodes) -> None:
        first = await nodes()
        await first.claim(token(3), "n1")
        await first.close()
        assert await (await nodes()).fence() == Fence(token(3), "n1")

    @pytest.mark.requirement(102)
    async def test_a_lower_claim_is_refused_and_recorded(self, subject: Subject, nodes: Nodes) -> None:
        resource = await nodes()
        await resource.claim(token(5), "n2")
        with pytest.raises(StaleLeader, match=r"1\.3.*1\.5") as refused:
            await resource.claim(token(3), "n1")
        assert refused.value.fence_token == token(5)
        (refusal,) = subject.ledger().refusals
        assert (refusal.token, refusal.holder) == (token(3), "n1")
        assert (refusal.stored, refusal.stored_holder) == (token(5), "n2")
        assert (refusal.operations, refusal.reason) == ([], "STALE_LEADER")

    # -- fence ---------------------------------------------------------------------------------------

    @pytest.mark.scenario("S48")
    @pytest.mark.requirement(8, 12, 25, 28, 32, 49, 50, 71)
    async def test_a_lower_token_is_refused_after_a_higher_one_wrote(self, subject: Subject, nodes: Nodes) -> None:
        """A write with token 34 is accepted. Token 33 is then refused, and token 35 is accepted."""
        old, new = await nodes(), await nodes()
        await new.execute(token(34), "n2", [attempt("a", 1)])
        with pytest.raises(StaleLeader):
            await old.execute(token(33), "n1", [attempt("b", 2), attempt("c", 3)])
        await new.execute(token(35), "n2", [attempt("d", 4)])
        assert subject.world() == ["a", "d"]
        (refusal,) = subject.ledger().refusals
        assert (refusal.operations, refusal.token, refusal.stored) == (["b", "c"], token(33), token(34))

    @pytest.mark.requirement(25)
    async def test_a_claim_without_writes_makes_lower_tokens_stale(self, subject: Subject, nodes: Nodes) -> None:
        """The old leader is refused even before the new leader's first effect."""
        old, new = await nodes(), await nodes()
        await old.claim(token(1), "n1")
        await old.execute(token(1), "n1", [attempt("a", 1)])
        await new.claim(token(2), "n2")
        with pytest.raises(StaleLeader):
            await old.execute(token(1), "n1", [attempt("b", 2)])
        assert subject.world() == ["a"]

    async def test_a_stale_leader_is_refused_even_for_a_finished_operation(self, nodes: Nodes) -> None:
        old, new = await nodes(), await nodes()
        await old.execute(token(1), "n1", [attempt("a", 1)])
        await new.claim(token(2), "n2")
        with pytest.raises(StaleLeader):
            await old.execute(token(1), "n1", [attempt("a", 1)])

    async def test_a_stale_leader_is_refused_even_for_a_malformed_attempt(self, nodes: Nodes) -> None:
        resource = await nodes()
        await resource.claim(token(2), "n2")
        with pytest.raises(StaleLeader):
            await resource.execute(token(1), "n1", [attempt("a", effect="unheard-of")])

    async def test_the_token_is_checked_even_for_an_empty_batch(self, nodes: Nodes) -> None:
        resource = await nodes()
        await resource.claim(token(2), "n2")
        assert await resource.execute(token(2), "n2", []) == []
        with pytest.raises(StaleLeader):
            await resource.execute(token(1), "n1", [])

    @pytest.mark.requirement(50)
    async def test_executing_with_a_higher_token_raises_the_fence_without_a_claim(self, nodes: Nodes) -> None:
        resource = await nodes()
        await resource.claim(token(1), "n1")
        await resource.execute(token(2), "n2", [attempt("a")])
        assert await resource.fence() == Fence(token(2), "n2")
        with pytest.raises(StaleLeader):
            await resource.claim(token(1), "n1")

    @pytest.mark.requirement(23, 120)
    async def test_an_equal_token_of_another_holder_is_refused(self, subject: Subject, nodes: Nodes) -> None:
        resource, other = await nodes(), await nodes()
        await resource.claim(token(4), "n1")
        with pytest.raises(DuplicateGeneration):
            await other.claim(token(4), "n2")
        with pytest.raises(DuplicateGeneration):
            await other.execute(token(4), "n2", [attempt("a")])
        assert await resource.fence() == Fence(token(4), "n1")
        assert subject.world() == []
        assert [refusal.reason for refusal in subject.ledger().refusals] == ["DUPLICATE_GENERATION"] * 2

    @pytest.mark.requirement(16)
    async def test_tokens_are_compared_by_incarnation_before_term(self, nodes: Nodes) -> None:
        resource = await nodes()
        await resource.claim(token(9), "n1")
        await resource.claim(token(1, incarnation=2), "n1")
        with pytest.raises(StaleLeader):
            await resource.execute(token(10), "n1", [attempt("a")])

    async def test_a_token_of_another_cluster_is_refused_whatever_its_value(
        self, subject: Subject, nodes: Nodes
    ) -> None:
        resource, foreign = await nodes(), await nodes(cluster_id="another")
        await resource.claim(token(1), "n1")
        for term in (0, 1, 9):
            with pytest.raises(WrongCluster):
                await foreign.claim(token(term), "n1")
            with pytest.raises(WrongCluster):
                await foreign.execute(token(term), "n1", [attempt("a")])
        assert await resource.fence() == Fence(token(1), "n1")
        assert subject.world() == []
        assert subject.ledger().refusals == []

    @pytest.mark.scenario("S48")
    @pytest.mark.requirement(15, 52)
    async def test_two_resources_of_one_store_are_independent(self, subject: Subject, nodes: Nodes) -> None:
        ledger, mail = await nodes("ledger"), await nodes("mail")
        await ledger.claim(token(9), "n1")
        assert await mail.claim(token(1), "n2") is None
        await mail.execute(token(1), "n2", [attempt("a", 5, lane="k")])
        (outcome,) = await ledger.execute(token(9), "n1", [attempt("a", 3, lane="k")])
        assert (outcome.status, outcome.replayed) == (SUCCEEDED, False)
        assert (subject.world("ledger"), subject.world("mail")) == (["a"], ["a"])

    # -- dedupe --------------------------------------------------------------------------------------

    async def test_same_id_twice_gives_the_first_result(self, subject: Subject, nodes: Nodes) -> None:
        resource = await nodes()
        (first,) = await resource.execute(token(1), "n1", [attempt("a", 1)])
        (between,) = await resource.execute(token(1), "n1", [attempt("b", 2)])
        (again,) = await resource.execute(token(1), "n1", [attempt("a", 1)])
        assert (first.status, first.replayed, again.replayed) == (SUCCEEDED, False, True)
        assert again.result == first.result != between.result
        assert subject.world() == ["a", "b"]

    @pytest.mark.scenario("S34", "S50")
    async def test_an_id_that_a_new_leader_repeats_is_applied_once(self, subject: Subject, nodes: Nodes) -> None:
        """The effect was applied, and its leader died before the outcome was committed."""
        old, new = await nodes(), await nodes()
        (first,) = await old.execute(token(1), "n1", [attempt("a", 1)])
        await new.claim(token(2), "n2")
        (again,) = await new.execute(token(2), "n2", [attempt("a", 1, number=2)])
        assert (again.status, again.replayed, again.result) == (SUCCEEDED, True, first.result)
        assert subject.world() == ["a"]

    async def test_two_attempts_in_one_term_are_applied_once(self, subject: Subject, nodes: Nodes) -> None:
        """The token alone cannot distinguish a hung first attempt from the second."""
        resource = await nodes()
        await resource.execute(token(1), "n1", [attempt("a", 1, number=2)])
        (hung,) = await resource.execute(token(1), "n1", [attempt("a", 1, number=1)])
        assert hung.replayed
        assert subject.world() == ["a"]

    async def test_an_id_that_appears_twice_in_one_batch_is_applied_once(self, subject: Subject, nodes: Nodes) -> None:
        resource = await nodes()
        first, again = await resource.execute(token(1), "n1", [attempt("a", 1), attempt("a", 1)])
        assert (first.replayed, again.replayed, again.result) == (False, True, first.result)
        assert subject.world() == ["a"]

    async def test_an_id_that_is_reused_with_another_payload_fails(self, subject: Subject, nodes: Nodes) -> None:
        resource = await nodes()
        await resource.execute(token(1), "n1", [attempt("a", 1, cents=1)])
        (other,) = await resource.execute(token(1), "n1", [attempt("a", 1, cents=2)])
        assert other.status is FAILED
        assert "OPERATION_ID_REUSED" in other.error
        assert subject.world() == ["a"]

    # -- order and failure -----------------------------------------------------------------------------

    async def test_outcomes_are_in_the_order_of_the_attempts(self, subject: Subject, nodes: Nodes) -> None:
        resource = await nodes()
        await resource.execute(token(1), "n1", [attempt("b", 2)])
        batch = [attempt("a", 1), attempt("b", 2), attempt("c", 3, cents=-1), attempt("d", 4)]
        outcomes = await resource.execute(token(1), "n1", batch)
        assert [outcome.status for outcome in outcomes] == [SUCCEEDED, SUCCEEDED, FAILED, SUCCEEDED]
        assert [outcome.replayed for outcome in outcomes] == [False, True, False, False]
        assert subject.world() == ["b", "a", "d"]

    @pytest.mark.scenario("S51")
    async def test_one_failure_stops_its_lane_and_nothing_else(self, subject: Subject, nodes: Nodes) -> None:
        """Later commands in the failed command's lane are not attempted. Other lanes are unaffected."""
        resource = await nodes()
        outcomes = await resource.execute(
            token(1),
            "n1",
            [
                attempt("k1", 1, lane="k"),
                attempt("k2", 2, lane="k", cents=-1),
                attempt("j1", 3, lane="j"),
                attempt("k3", 4, lane="k"),
                attempt("x", 5),
                attempt("k4", 6, lane="k"),
            ],
        )
        assert [outcome.status for outcome in outcomes] == [
            SUCCEEDED,
            FAILED,
            SUCCEEDED,
            NOT_ATTEMPTED,
            SUCCEEDED,
            NOT_ATTEMPTED,
        ]
        assert outcomes[1].error
        assert subject.world() == ["k1", "j1", "x"]

    async def test_an_id_can_be_used_again_after_a_failed_attempt(self, subject: Subject, nodes: Nodes) -> None:
        """The log records failures. The resource records only what it applied."""
        resource = await nodes()
        (failed,) = await resource.execute(token(1), "n1", [attempt("a", 1, cents=-1)])
        (done,) = await resource.execute(token(1), "n1", [attempt("a", 1, cents=1, number=2)])
        assert (failed.status, done.status, done.replayed) == (FAILED, SUCCEEDED, False)
        assert subject.world() == ["a"]

    @pytest.mark.scenario("S52")
    async def test_a_late_attempt_is_not_applied_after_a_later_command_of_its_lane(
        self, subject: Subject, nodes: Nodes
    ) -> None:
        """The hung attempt of an abandoned command resumes after its lane has moved on."""
        resource = await nodes()
        await resource.execute(token(1), "n1", [attempt("later", 7, lane="k")])
        late, other, free = await resource.execute(
            token(1), "n1", [attempt("earlier", 5, lane="k"), attempt("other", 4, lane="j"), attempt("free", 3)]
        )
        assert late.status is FAILED
        assert "LANE_SUPERSEDED" in late.error
        assert (other.status, free.status) == (SUCCEEDED, SUCCEEDED)
        assert subject.world() == ["later", "other", "free"]

    async def test_an_attempt_fails_if_a_later_command_of_its_lane_precedes_it_in_the_batch(
        self, subject: Subject, nodes: Nodes
    ) -> None:
        resource = await nodes()
        first, second = await resource.execute(token(1), "n1", [attempt("b", 7, lane="k"), attempt("a", 5, lane="k")])
        assert (first.status, second.status) == (SUCCEEDED, FAILED)

    async def test_repeating_all_commands_of_a_lane_is_not_refused_as_out_of_order(
        self, subject: Subject, nodes: Nodes
    ) -> None:
        old, new = await nodes(), await nodes()
        lane = [attempt(f"k{index}", index, lane="k") for index in range(1, 6)]
        await old.execute(token(1), "n1", lane[:3])
        outcomes = await new.execute(token(2), "n2", lane)
        assert [outcome.replayed for outcome in outcomes] == [True, True, True, False, False]
        assert subject.world() == ["k1", "k2", "k3", "k4", "k5"]

    async def test_a_restored_cluster_may_reuse_lower_log_indexes(self, subject: Subject, nodes: Nodes) -> None:
        resource = await nodes()
        await resource.execute(token(9), "n1", [attempt("before", 100, lane="k")])
        (after,) = await resource.execute(token(1, incarnation=2), "n1", [attempt("after", 40, lane="k")])
        assert after.status is SUCCEEDED

    async def test_a_command_with_an_undefined_effect_waits_and_reports_why(
        self, subject: Subject, nodes: Nodes
    ) -> None:
        resource = await nodes()
        waits, behind, other = await resource.execute(
            token(1),
            "n1",
            [attempt("a", 1, lane="k", effect="unheard-of"), attempt("b", 2, lane="k"), attempt("c", 3)],
        )
        assert (waits.status, behind.status, other.status) == (NOT_ATTEMPTED, NOT_ATTEMPTED, SUCCEEDED)
        assert "unheard-of" in waits.error
        assert subject.world() == ["c"]

    # -- side by side ----------------------------------------------------------------------------------

    @pytest.mark.scenario("S48")
    @pytest.mark.requirement(2, 24, 51)
    @pytest.mark.parametrize("order", ["old first", "new first"])
    async def test_a_batch_that_the_old_and_new_leader_both_send_is_applied_once(
        self, subject: Subject, nodes: Nodes, order: str
    ) -> None:
        """The two leaders call in either order, or concurrently."""
        old, new = await nodes(), await nodes()
        batch = [attempt(f"a{index}", index) for index in range(1, 20)]
        calls = [old.execute(token(1), "n1", batch), new.execute(token(2), "n2", batch)]
        if order == "new first":
            calls.reverse()
        results = await asyncio.gather(*calls, return_exceptions=True)
        refused = [result for result in results if isinstance(result, BaseException)]
        assert all(isinstance(error, StaleLeader) for error in refused)
        assert len(refused) <= 1
        assert subject.world() == [each.operation_id for each in batch]
        assert await new.fence() == Fence(token(2), "n2")

    @pytest.mark.scenario("S48")
    @pytest.mark.requirement(37, 125)
    @pytest.mark.parametrize("seed", range(8))
    async def test_random_attempts_by_random_leaders_never_change_a_successful_result(
        self, subject: Subject, nodes: Nodes, seed: int
    ) -> None:
        """Leaders with random tokens send a mix of new, repeated, failing and overtaken attempts.

        The fixture audits the ledger at the end. This test checks that successful results never change.
        """
        chance = random.Random(seed)
        handles = [await nodes(), await nodes(), await nodes()]
        results: dict[str, bytes] = {}
        highest = token(0)
        for _ in range(40):
            node = chance.randrange(3)
            mine = token(max(1, highest.term + chance.choice([-2, -1, 0, 0, 0, 1])) * 3 + node)
            batch = []
            for index in sorted(chance.choices(range(1, 60), k=chance.randint(1, 8))):
                cents = -1 if index % 11 == 0 else index
                batch.append(attempt(f"a{index}", index, cents=cents, lane=["", "k", "j"][index % 3]))
            try:
                outcomes = await handles[node].execute(mine, f"n{node}", batch)
            except FenceError:
                continue
            highest = max(highest, token(mine.term // 3))
            for each, outcome in zip(batch, outcomes, strict=True):
                if outcome.status is SUCCEEDED:
                    assert outcome.replayed == (each.operation_id in results)
                    assert results.setdefault(each.operation_id, outcome.result) == outcome.result
        assert sorted(subject.world()) == sorted(results)
        assert results
