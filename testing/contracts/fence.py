"""Fault scenarios that check which tokens the fence accepts."""

from .node import Status
from .stage import DEDUPED, FENCED, Findings, Setting, token


def stale_after_newer(setting: Setting, findings: Findings) -> None:
    with setting.stage() as stage:
        old, new = stage.node(), stage.node()
        stage.done(old, 1, "a")
        stage.done(new, 2, "b", 2)
        late = stage.run(old, 1, "c", 3)
        findings.expect_status(FENCED, late, "token 1.1 after 1.2", Status.STALE)
        stage.done(new, 3, "d", 4)
        # Token 1.2 must now be stale too. This catches a fence that stops rising after its first writes.
        between = stage.run(old, 2, "e", 5)
        findings.expect_status(FENCED, between, "token 1.2 after 1.3", Status.STALE)
        findings.expect_effects(FENCED, stage.effects(), ["a", "b", "d"])


def stale_asks(setting: Setting, findings: Findings) -> None:
    """A deposed leader that repeats an applied command must be refused as stale. If it got the stored result instead,
    it would not learn that it is deposed.
    """
    with setting.stage() as stage:
        old, new = stage.node(), stage.node()
        stage.done(old, 1, "a")
        stage.done(new, 2, "b", 2)
        findings.expect_status(FENCED, stage.run(old, 1, "a"), "a stale leader that asks about a", Status.STALE)
        findings.expect_status(FENCED, stage.run(old, 1, "b", 2), "a stale leader that asks about b", Status.STALE)
        findings.expect_effects(FENCED, stage.effects(), ["a", "b"])


def stale_repeats(setting: Setting, findings: Findings) -> None:
    with setting.stage() as stage:
        old, new = stage.node(), stage.node()
        stage.claim(old, 1)
        stage.claim(new, 2)
        stage.done(new, 2, "a")
        stage.run(old, 1, "a")
        findings.expect_effects(DEDUPED, stage.effects(), ["a"])


def incarnation(setting: Setting, findings: Findings) -> None:
    """Tokens must be compared by incarnation first, because a restored cluster starts again with low terms."""
    with setting.stage() as stage:
        before, after = stage.node(), stage.node()
        stage.done(before, 9, "a")
        reply = after.execute(token(1, 2), "n1", stage.attempt("b", 2))
        findings.expect_status(FENCED, reply, "token 2.1 after 1.9", Status.DONE)
        late = stage.run(before, 10, "c", 3)
        findings.expect_status(FENCED, late, "token 1.10 after 2.1", Status.STALE)
        findings.expect_effects(FENCED, stage.effects(), ["a", "b"])


def claim_then_stale(setting: Setting, findings: Findings) -> None:
    with setting.stage() as stage:
        old, new = stage.node(), stage.node()
        stage.claim(old, 1)
        stage.done(old, 1, "a")
        stage.claim(new, 2)
        late = stage.run(old, 1, "b", 2)
        findings.expect_status(FENCED, late, "token 1.1 after the claim of 1.2", Status.STALE)
        again = old.claim(token(1), "n1")
        findings.expect_status(FENCED, again, "the claim of 1.1 after that of 1.2", Status.STALE)
        findings.expect_effects(FENCED, stage.effects(), ["a"])


def equal_token(setting: Setting, findings: Findings) -> None:
    with setting.stage() as stage:
        mine, other = stage.node(), stage.node()
        stage.claim(mine, 4, "n1")
        findings.expect_status(FENCED, other.claim(token(4), "n2"), "the claim of the other holder", Status.DUPLICATE)
        reply = stage.run(other, 4, "a", holder="n2")
        findings.expect_status(FENCED, reply, "the write of the other holder", Status.DUPLICATE)
        stage.done(mine, 4, "b", 2, holder="n1")
        findings.expect_effects(FENCED, stage.effects(), ["b"])


def wrong_cluster(setting: Setting, findings: Findings) -> None:
    with setting.stage() as stage:
        foreign = stage.node(stage.world.foreign)
        own = stage.node()
        stage.claim(own, 5)
        for term in (1, 5, 9):
            claimed = foreign.claim(token(term), "n5")
            findings.expect_status(FENCED, claimed, f"a foreign claim of 1.{term}", Status.WRONG_CLUSTER)
            wrote = stage.run(foreign, term, "a", holder="n5")
            findings.expect_status(FENCED, wrote, f"a foreign write under 1.{term}", Status.WRONG_CLUSTER)
        stage.done(own, 5, "b", 2)
        findings.expect_effects(FENCED, stage.effects(), ["b"])


def old_copy(setting: Setting, findings: Findings) -> None:
    """Restoring the resource from a backup lowers its fence. The running leader must claim again before it writes."""
    with setting.stage() as stage:
        old, new = stage.node(), stage.node()
        stage.claim(old, 1)
        stage.done(old, 1, "a")
        copy = stage.world.save()
        stage.claim(new, 2)
        stage.done(new, 2, "b", 2)
        stage.world.restore(copy)
        unclaimed = stage.run(new, 2, "c", 3)
        findings.expect(
            unclaimed.status is not Status.DONE, FENCED, "the leader wrote to the old copy without claiming it again"
        )
        findings.expect_effects(FENCED, stage.effects(), ["a"])
        stage.claim(new, 2)
        stage.done(new, 2, "d", 4)
        late = stage.run(old, 1, "e", 5)
        findings.expect_status(FENCED, late, "the older leader, after the copy was claimed", Status.STALE)
        findings.expect_effects(FENCED, stage.effects(), ["a", "d"])
