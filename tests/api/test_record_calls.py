"""What the callers of a log hear if their node stops leading while they wait."""

import asyncio
from types import SimpleNamespace

import pytest

from fencepost import NotLeader, OutcomeUnknown
from fencepost.api.handlers.records import RecordCalls
from fencepost.api.records import Append, AppendRecords, DeleteCursor, ReadRecords, SaveCursor, TruncateRecords
from fencepost.raft.core.events import Role, RoleChange
from fencepost.raft.reports import Consistency


@pytest.mark.parametrize("stops", [False, True])
async def test_a_write_under_way_is_unknown_and_a_read_is_sent_on(stops):
    raft = SimpleNamespace(node_id="n1", leader="n1")
    loop = SimpleNamespace(raft=raft, stopped=False, event_loop=asyncio.get_running_loop())
    may_answer, heard = asyncio.Event(), {}

    def reply_to(name):
        return lambda body, error: heard.setdefault(name, type(error))

    calls = RecordCalls(loop, lambda request: may_answer.wait(), str)
    calls.append(AppendRecords([Append("a", [b"a"], None)]), reply_to("append"))
    calls.begin(TruncateRecords(1), reply_to("truncate"))
    calls.begin(SaveCursor("c", 1, 0, False), reply_to("save"))
    calls.begin(DeleteCursor("c"), reply_to("delete"))
    calls.begin(ReadRecords(1), reply_to("read"))
    calls.begin(ReadRecords(1, consistency=Consistency("stale")), reply_to("stale"))
    if stops:
        calls.stopped()
    else:
        calls.role_changed(RoleChange(Role.FOLLOWER, 2, "n2", ""))
    writes = dict.fromkeys(["append", "truncate", "save", "delete"], OutcomeUnknown)
    assert heard == writes | dict.fromkeys(["read", "stale"] if stops else ["read"], NotLeader)
    may_answer.set()
