"""Fault scenarios in which a command is sent more than once."""

from .node import Status
from .stage import ALL, DEDUPED, FENCED, LANE, Findings, Setting
from .world import NotShown


def one_effect(setting: Setting, findings: Findings) -> None:
    with setting.stage() as stage:
        node = stage.node()
        stage.done(node, 1, "a")
        # An equal token must pass. A fence that required a greater token would stop every leader after its first write.
        stage.done(node, 1, "b", 2)
        findings.expect_effects(ALL, stage.effects(), ["a", "b"])


def refused(setting: Setting, findings: Findings) -> None:
    with setting.stage() as stage:
        payload = stage.world.refused_payload
        if payload is None:
            raise NotShown("the world has no refused_payload")
        reply = stage.run(stage.node(), 1, "a", payload=payload)
        findings.expect_status(ALL, reply, "the leader", Status.FAILED)
        findings.expect_effects(ALL, stage.effects(), [])


def same_id_twice(setting: Setting, findings: Findings) -> None:
    with setting.stage() as stage:
        node = stage.node()
        first = stage.done(node, 1, "a")
        stage.done(node, 1, "b", 2)
        again = stage.run(node, 1, "a")
        findings.expect_status(DEDUPED, again, "the second time", Status.DONE)
        findings.expect_effects(DEDUPED, stage.effects(), ["a", "b"])
        _expect_first_result(findings, first.result, again.result)


def two_leaders(setting: Setting, findings: Findings) -> None:
    with setting.stage() as stage:
        old, new = stage.node(), stage.node()
        first = stage.done(old, 1, "a")
        stage.claim(new, 2)
        again = stage.run(new, 2, "a", number=2)
        findings.expect_status(DEDUPED, again, "the new leader", Status.DONE)
        findings.expect_effects(DEDUPED, stage.effects(), ["a"])
        _expect_first_result(findings, first.result, again.result)


def two_attempts(setting: Setting, findings: Findings) -> None:
    with setting.stage() as stage:
        node = stage.node()
        stage.done(node, 1, "a", number=2)
        late = stage.run(node, 1, "a", number=1)
        # The resource may also reject the superseded attempt, since nobody waits for its result.
        findings.expect_status(DEDUPED, late, "the first attempt", Status.DONE, Status.FAILED)
        findings.expect_effects(DEDUPED, stage.effects(), ["a"])


def other_payload(setting: Setting, findings: Findings) -> None:
    with setting.stage() as stage:
        node = stage.node()
        stage.done(node, 1, "a")
        other = stage.run(node, 1, "a", payload=stage.world.other_payload)
        findings.expect_status(DEDUPED, other, "the other payload", Status.FAILED)
        findings.expect_effects(DEDUPED, stage.effects(), ["a"])


def lost_outcome(setting: Setting, findings: Findings) -> None:
    """Successive leaders each execute the same command, and crash before they commit its outcome."""
    with setting.stage() as stage:
        first = stage.done(stage.node(), 1, "a")
        for term in (2, 3, 4):
            node = stage.node()
            stage.claim(node, term)
            reply = stage.run(node, term, "a", number=term)
            findings.expect_status(DEDUPED, reply, f"the leader of term {term}", Status.DONE)
            _expect_first_result(findings, first.result, reply.result)
        findings.expect_effects(DEDUPED, stage.effects(), ["a"])


def out_of_order(setting: Setting, findings: Findings) -> None:
    with setting.stage() as stage:
        node = stage.node()
        stage.done(node, 1, "b", 7, lane=LANE)
        late = stage.run(node, 1, "a", 5, lane=LANE)
        findings.expect_status(FENCED, late, "index 5 after index 7 of its lane", Status.FAILED)
        stage.done(node, 1, "c", 6, lane=f"{LANE}-2")
        findings.expect_effects(FENCED, stage.effects(), ["b", "c"])


def _expect_first_result(findings: Findings, first: object, again: object) -> None:
    findings.expect(first == again, FENCED, f"the result of the repeat is {again!r}, and the first one was {first!r}")
