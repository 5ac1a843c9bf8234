"""An exception while one request is handled fails that request, and the node continues."""

import pytest

from fencepost.api.handlers import members
from fencepost.base.errors import Outcome
from fencepost.outbox.requests import AnswerStatus, Wait
from fencepost.outbox.service import answers
from fencepost.outbox.service import submissions as service

from ...world import World


def broken(*_):
    raise ValueError("bug")


def test_admin_call_that_raises_after_its_change_was_committed_is_answered_as_unknown(monkeypatch):
    with World(seed=1) as world:
        leader = world.active_leader()
        monkeypatch.setattr(members.Membership, "of", broken)
        error = world.error(leader, "member.add", node="n9", address="127.0.0.1:9", learner=True)
        assert (error.code, error.outcome) == ("INTERNAL", Outcome.UNKNOWN)
        assert "n9" in leader.loop.raft.configuration.learners
        world.done(leader, "a")


@pytest.mark.parametrize(
    ("module", "step", "status"),
    [(service, "decode_submission", AnswerStatus.REFUSED), (answers, "_done_answer", AnswerStatus.UNKNOWN)],
    ids=["before", "after"],
)
def test_a_submission_that_raises_is_refused_only_if_it_was_not_committed(monkeypatch, module, step, status):
    def once(*_):
        monkeypatch.undo()
        broken()

    with World(seed=1) as world:
        leader = world.active_leader()
        monkeypatch.setattr(module, step, once)
        requests = world.submit(leader, "a", "b", wait=Wait.COMMITTED)
        assert [world.answer(request).status for request in requests] == [status, AnswerStatus.DONE]
        assert ("a" in leader.machine.commands) == (status is AnswerStatus.UNKNOWN)
