"""What the queue of appends tells each caller, against a cluster that answers as a test says."""

import asyncio

import pytest

from fencepost import Busy, CommandInvalid, LogClient, NoLeader, OffsetConflict, OutcomeUnknown, PermissionDenied
from fencepost.api.records import Appended, AppendResults, AppendStatus
from fencepost.client.log.sending import Sender

from ...machines.disk.support import pass_time, simulated
from .support import outcomes

HANGS = "hangs"


class Scripted:
    """Each try takes the next step: an error to raise, or ``HANGS`` until its timeout. Later tries succeed."""

    def __init__(self, *steps):
        self.steps, self.tries, self.last = list(steps), [], 0
        self.log = LogClient(Sender(self.ask, 30), bytes, None)

    async def ask(self, request, timeout_s):
        self.tries.append([(each.id, list(each.records)) for each in getattr(request, "appends", ())])
        step = self.steps.pop(0) if self.steps else None
        await pass_time(timeout_s if step is HANGS else 0.01)
        if step is not None:
            raise OutcomeUnknown("no answer") if step is HANGS else step("as scripted")
        results = []
        for each in request.appends:
            if each.expected not in (None, self.last):
                results.append(Appended(AppendStatus.CONFLICT, self.last))
                continue
            self.last += len(each.records)
            results.append(Appended(AppendStatus.APPENDED, self.last))
        return AppendResults(results)

    def sent(self):
        return [[record for _, records in each for record in records] for each in self.tries]


@simulated
async def test_a_retry_has_the_same_ids_and_records_although_other_calls_have_come():
    log = (cluster := Scripted(OutcomeUnknown)).log
    first = asyncio.gather(log.append(b"a"), log.append(b"b", b"c"))
    await pass_time(0.02)
    assert (await log.append(b"d"), await first) == (4, [1, 3])
    assert cluster.tries[1][:1] == cluster.tries[0]
    assert [records for _, records in cluster.tries[1]] == [[b"a", b"b", b"c"], [b"d"]]


@simulated
async def test_a_failure_is_certain_only_if_no_try_can_have_taken_effect():
    for steps, expected in [
        ([NoLeader] * 99, NoLeader),
        ([Busy, PermissionDenied], PermissionDenied),
        ([OutcomeUnknown, *[NoLeader] * 99], OutcomeUnknown),
        ([OutcomeUnknown, PermissionDenied], OutcomeUnknown),
    ]:
        for call in (lambda log: log.append(b"a", timeout_s=1), lambda log: log.delete_cursor("a", timeout_s=1)):
            assert await outcomes(call(Scripted(*steps).log)) == [expected]


@simulated
async def test_an_append_that_times_out_behind_another_is_never_sent():
    log, now = (cluster := Scripted(HANGS)).log, asyncio.get_running_loop().time
    stuck, began = asyncio.ensure_future(log.append(b"a", timeout_s=10)), now()
    await pass_time(1)
    patient, just_as_late = (
        asyncio.ensure_future(log.append(data, timeout_s=s)) for data, s in ((b"c", 30), (b"d", 9))
    )
    assert (await outcomes(log.append(b"b", timeout_s=1)), round(now() - began)) == ([Busy], 2)
    assert await outcomes(stuck, patient, just_as_late) == [OutcomeUnknown, 1, Busy]
    assert cluster.sent() == [[b"a"], [b"c"]]


@simulated
async def test_a_short_timeout_does_not_fail_the_others_of_its_batch():
    log = Scripted(HANGS).log
    assert await outcomes(log.append(b"a", timeout_s=1), log.append(b"b")) == [OutcomeUnknown, 1]


@simulated
async def test_a_cancelled_call_leaves_the_others_their_offsets_and_is_not_retried_alone():
    log = (cluster := Scripted(NoLeader)).log
    calls = [
        asyncio.ensure_future(log.append(b"a", id="a")),
        *(asyncio.ensure_future(log.append(d)) for d in (b"b", b"c")),
    ]
    await pass_time(0.001)
    for call in calls[:2]:
        call.cancel()
    assert await calls[2] == 2
    assert cluster.sent() == [[b"a", b"b", b"c"], [b"b", b"c"]]
    await pass_time(0.001)
    assert not log._sender._queues


@simulated
async def test_calls_whose_shared_append_may_have_taken_effect_are_not_sent_apart():
    log = (cluster := Scripted(OutcomeUnknown, CommandInvalid)).log
    assert await outcomes(log.append(b"a"), log.append(b"b")) == [1, 2]
    assert cluster.tries == [cluster.tries[0]] * 3


@simulated
async def test_a_conflict_is_certain_only_if_no_earlier_try_can_still_meet_its_condition():
    for steps, expected, error in [
        ([], 4, OffsetConflict),
        ([NoLeader], 4, OffsetConflict),
        ([OutcomeUnknown], 2, OffsetConflict),
        ([OutcomeUnknown], 4, OutcomeUnknown),
    ]:
        cluster = Scripted(*steps)
        cluster.last = 3
        with pytest.raises(error):
            await cluster.log.append(b"a", expected=expected)
