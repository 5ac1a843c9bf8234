"""Fault scenarios that freeze or crash a node before each line (*step*) that its handler executes.

The next leader runs while the node is frozen. If the frozen node's locks block the next leader, the frozen node is
resumed or crashed, and the next leader retries.
"""

from collections.abc import Callable
from contextlib import ExitStack

from .frozen_call import Background, FrozenCall
from .node import Node, Reply, Status
from .scenes import Scene, each_step, steps_of
from .stage import ALL, DEDUPED, FENCED, LANE, Findings, Setting, Stage, token
from .steps import Ended
from .world import NotShown


def crash(setting: Setting, findings: Findings, *, after: bool) -> None:
    if not steps_of(setting).number:
        return _crash_by_the_world(setting, findings, after=after)
    played = 0
    for scene in each_step(setting, findings):
        if _took_effect(scene) == after:
            played += _end(setting, findings, scene)
    if played:
        findings.note = f"at {played} of its steps"
    elif after:
        with setting.stage() as stage:
            stage.done(stage.node(), 1, "a")
            _successor_repeats(stage, findings)
        findings.note = "crashed after returning: it has no step between the effect and the return"
    else:
        raise NotShown("all of its steps come after the effect")


def _end(setting: Setting, findings: Findings, scene: Scene) -> bool:
    """Crash the frozen node. Returns False if the node blocks its successor but cannot be crashed at this line."""

    def end() -> None:
        scene.old.stepper.wake(Ended if scene.old.stepper.may_end else None)

    # To the successor, a node that stays frozen looks like a crashed one, unless the node's locks block it.
    paused = FrozenCall(end, scene.call, scene.patience_s, setting.bound_s, if_needed=True)
    replies, late = paused.while_frozen(lambda: _claim_and_run(scene.stage, scene.other, "a"))
    # PythonResource catches whatever a handler raises, so it reports the crash as an unknown outcome.
    if late.status is not Status.ENDED and not (late.status is Status.UNKNOWN and scene.old.stepper.may_end):
        return False
    findings.expect(replies[-1].status is Status.DONE, DEDUPED, f"the successor got {replies[-1]}")
    findings.expect_once(DEDUPED, scene.stage.effects(), "a")
    return True


def _took_effect(scene: Scene) -> bool:
    """Whether the frozen node's effect is visible. A read that blocks counts as "not visible", because the node's
    transaction is then still open.
    """
    seen = Background(scene.stage.effects).wait(scene.patience_s)
    return seen is not None and "a" in seen


def _successor_repeats(stage: Stage, findings: Findings) -> None:
    replies = _claim_and_run(stage, stage.node(), "a")
    findings.expect_status(DEDUPED, replies[-1], "the successor", Status.DONE)
    findings.expect_once(DEDUPED, stage.effects(), "a")


def _crash_by_the_world(setting: Setting, findings: Findings, *, after: bool) -> None:
    with setting.stage() as stage:
        node = stage.node()
        stage.claim(node, 1)
        with stage.world.crash_after() if after else stage.world.crash_before():
            stage.run(node, 1, "a")
        seen = stage.effects()
        findings.expect_effects(DEDUPED, seen, ["a"] if after else [])
        _successor_repeats(stage, findings)


def frozen(setting: Setting, findings: Findings) -> None:
    def play(stage: Stage, new: Node, paused: FrozenCall) -> None:
        replies, late = paused.while_frozen(lambda: [*_claim_and_run(stage, new, "a"), stage.run(new, 2, "b", 2)])
        for each, operation in zip(replies[1:], ("a", "b"), strict=False):
            findings.expect(each.status is Status.DONE, DEDUPED, f"the successor got {each} about {operation}")
        effects = stage.effects()
        findings.expect_once(DEDUPED, effects, "a", "b")
        _expect_truth(findings, late, effects)

    _freeze(setting, findings, play)


def frozen_then_newer(setting: Setting, findings: Findings) -> None:
    def play(stage: Stage, new: Node, paused: FrozenCall) -> None:
        replies, late = paused.while_frozen(lambda: _claim_and_run(stage, new, "b", 2))
        findings.expect(replies[-1].status is Status.DONE, FENCED, f"the successor got {replies[-1]} about b")
        effects = stage.effects()
        # The deposed leader's effect must precede the successor's, or not happen.
        findings.expect_effects(FENCED, effects, ["b"], ["a", "b"])
        _expect_truth(findings, late, effects)

    _freeze(setting, findings, play)


def hung(setting: Setting, findings: Findings) -> None:
    def play(stage: Stage, same: Node, paused: FrozenCall) -> None:
        replies, late = paused.while_frozen(
            lambda: [
                stage.run(same, 1, "a", number=2, lane=LANE, holder="n1"),
                stage.run(same, 1, "b", 2, lane=LANE, holder="n1"),
            ]
        )
        for each, operation in zip(replies, ("a", "b"), strict=True):
            findings.expect(each.status is Status.DONE, DEDUPED, f"the next attempt got {each} about {operation}")
        effects = stage.effects()
        findings.expect_once(DEDUPED, effects, "a", "b")
        _expect_truth(findings, late, effects)

    _freeze(setting, findings, play, lane=LANE)


def hung_in_lane(setting: Setting, findings: Findings) -> None:
    def play(stage: Stage, same: Node, paused: FrozenCall) -> None:
        replies, late = paused.while_frozen(lambda: [stage.run(same, 1, "b", 2, lane=LANE, holder="n1")])
        findings.expect(replies[-1].status is Status.DONE, FENCED, f"the lane's next operation got {replies[-1]}")
        effects = stage.effects()
        findings.expect_effects(FENCED, effects, ["b"], ["a", "b"])
        _expect_truth(findings, late, effects)

    _freeze(setting, findings, play, lane=LANE)


def query_after_crash(setting: Setting, findings: Findings) -> None:
    if not steps_of(setting).number:
        raise NotShown("the handler has no steps of its own")
    for scene in each_step(setting, findings, ending=True):
        scene.old.stepper.wake(Ended)
        scene.call.wait(setting.bound_s)
        scene.stage.claim(scene.other, 2)
        reply = scene.other.query(scene.stage.attempt("a"))
        applied = "a" in scene.stage.effects()
        expected = Status.DONE if applied else Status.FAILED
        findings.expect_status(ALL, reply, f"the query ({'' if applied else 'not '}applied)", expected)


def _expect_truth(findings: Findings, late: Reply, effects: list[str]) -> None:
    if late.status is Status.DONE:
        findings.expect("a" in effects, DEDUPED, "the frozen node got a success, but a was not applied")


Play = Callable[[Stage, Node, FrozenCall], None]


def _freeze(setting: Setting, findings: Findings, play: Play, *, lane: str = "") -> None:
    """Run ``play`` with the node frozen before each line of its handler in turn. If no line can be traced, run ``play``
    once, using ``World.frozen``.
    """
    steps = steps_of(setting)
    if steps.number:
        for scene in each_step(setting, findings, lane=lane):
            play(
                scene.stage,
                scene.other,
                FrozenCall(scene.old.stepper.wake, scene.call, scene.patience_s, setting.bound_s),
            )
        return
    with setting.stage() as stage, ExitStack() as freezing:
        old, other = stage.node(), stage.node()
        stage.claim(old, 1)
        wait_until_frozen = freezing.enter_context(stage.world.frozen())
        call = old.start(token(1), "n1", stage.attempt("a", lane=lane))
        wait_until_frozen()
        play(stage, other, FrozenCall(freezing.close, call, steps.patience_s, setting.bound_s))


def _claim_and_run(stage: Stage, node: Node, operation: str, index: int = 1) -> list[Reply]:
    return [node.claim(token(2), "n2"), stage.run(node, 2, operation, index, number=2)]
