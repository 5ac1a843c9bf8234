"""Fault scenarios about lost responses, and about queries for a command's outcome."""

from .node import Node, Status
from .scenes import Scene, each_step, steps_of
from .stage import ALL, DEDUPED, Findings, Setting, Stage
from .world import NotShown


def lost_answer(setting: Setting, findings: Findings) -> None:
    """Check that a lost response is not reported as a failure, because the effect may have been applied.

    If the user has not implemented ``World.lost_answer``, a connection error is raised at each line of the handler in
    turn.
    """
    try:
        with setting.stage() as stage:
            node, new = stage.node(), stage.node()
            stage.claim(node, 1)
            with stage.world.lost_answer():
                reply = stage.run(node, 1, "a")
            findings.expect_status(
                ALL, reply, "the leader whose answer was lost", Status.UNKNOWN, Status.DONE, Status.SILENT
            )
            findings.expect_once(ALL, stage.effects(), "a")
            _again(stage, new, findings)
    except NotShown as error:
        if not steps_of(setting).number:
            raise NotShown(f"{error}, and the handler has no steps of its own") from None
        for scene in each_step(setting, findings, ending=True):
            _fail(setting, findings, scene)


def _fail(setting: Setting, findings: Findings, scene: Scene) -> None:
    scene.old.stepper.wake(ConnectionResetError)
    reply = scene.call.wait(setting.bound_s)
    effects = scene.stage.effects()
    definite = reply.status in (Status.FAILED, Status.RETRY)
    findings.expect(not (definite and effects), ALL, f"the leader that lost its connection got {reply}: {effects}")
    findings.expect(reply.status is not Status.DONE or "a" in effects, ALL, f"it got {reply}, and a never took effect")
    findings.expect(effects.count("a") <= 1, ALL, f"a took effect {effects.count('a')} times")
    _again(scene.stage, scene.other, findings)


def _again(stage: Stage, new: Node, findings: Findings) -> None:
    stage.claim(new, 2)
    reply = stage.run(new, 2, "a", number=2)
    findings.expect_status(DEDUPED, reply, "its successor", Status.DONE)
    findings.expect_once(DEDUPED, stage.effects(), "a")


def query(setting: Setting, findings: Findings) -> None:
    with setting.stage() as stage:
        old, new = stage.node(), stage.node()
        stage.claim(old, 1)
        stage.done(old, 1, "a")
        stage.claim(new, 2)
        known = new.query(stage.attempt("a"))
        findings.expect_status(ALL, known, "a query for an applied operation", Status.DONE)
        unheard = new.query(stage.attempt("b", 2))
        findings.expect_status(ALL, unheard, "a query for an unknown operation", Status.FAILED)
        if stage.world.refused_payload is not None:
            payload = stage.world.refused_payload
            stage.run(new, 2, "c", 3, payload=payload)
            refused = new.query(stage.attempt("c", 3, payload=payload))
            findings.expect_status(ALL, refused, "a query for a rejected operation", Status.FAILED)
        findings.expect(stage.effects() == ["a"], ALL, "the query had a side effect")
