"""Lists the fault scenarios (*cells*), and the guarantees to which each scenario applies."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from ...outbox.resource import Guarantee
from . import faults, fence, interruptions, repeats
from .stage import ALL, DEDUPED, FENCED, Findings, Setting

Play = Callable[[Setting, Findings], None]


@dataclass(frozen=True, slots=True)
class Cell:
    name: str
    title: str
    play: Play
    promised_by: frozenset[Guarantee]
    needs_claim: str = ""
    """Why this scenario needs the handler to have a claim hook; empty if it does not."""
    needs_resource: str = ""
    """Why only a full resource, and not a plain handler, can pass this scenario; empty if a handler can."""
    needs_query: bool = False
    needs_lanes: bool = False
    steps: bool = False
    """Whether the scenario runs once for each line that the handler executes. ``name@7`` selects the seventh run."""


NO_CLAIM = "without a claim hook, the fence rises only with the first write"
NO_COPY = "a handler cannot tell a restored fence from one that its write should raise"

CELLS = (
    Cell("one-effect", "one attempt has one effect, and the leader continues", repeats.one_effect, ALL),
    Cell("refused", "a rejected payload has no effect", repeats.refused, ALL),
    Cell("same-id-twice", "the same id twice", repeats.same_id_twice, DEDUPED),
    Cell("two-leaders", "the same id from two leaders", repeats.two_leaders, DEDUPED),
    Cell("two-attempts", "two attempts in one term, the first one later", repeats.two_attempts, DEDUPED),
    Cell("other-payload", "another payload under the same id", repeats.other_payload, DEDUPED),
    Cell("lost-outcome", "the outcome is lost, and each leader retries", repeats.lost_outcome, DEDUPED),
    Cell("lost-answer", "the response is lost", faults.lost_answer, ALL),
    Cell("out-of-order", "a lane rejects an older index", repeats.out_of_order, FENCED, needs_lanes=True),
    Cell("stale-after-newer", "a stale write after a newer one", fence.stale_after_newer, FENCED),
    Cell("stale-asks", "a stale leader is refused even for a completed operation", fence.stale_asks, FENCED),
    Cell("stale-repeats", "a stale leader repeats a completed operation", fence.stale_repeats, DEDUPED),
    Cell("incarnation", "the incarnation outranks the term", fence.incarnation, FENCED),
    Cell("claim-then-stale", "a claim, then a stale write", fence.claim_then_stale, FENCED, NO_CLAIM),
    Cell("equal-token", "an equal token from another holder", fence.equal_token, FENCED, NO_CLAIM),
    Cell("wrong-cluster", "a node of another cluster", fence.wrong_cluster, FENCED, NO_CLAIM),
    Cell(
        "old-copy",
        "restored from an old copy: claimed again before use",
        fence.old_copy,
        FENCED,
        needs_resource=NO_COPY,
    ),
    Cell("crash-before", "a crash before the effect", partial(interruptions.crash, after=False), DEDUPED, steps=True),
    Cell("crash-after", "a crash after the effect", partial(interruptions.crash, after=True), DEDUPED, steps=True),
    Cell(
        "frozen",
        "frozen in the middle, and a successor does the same",
        interruptions.frozen,
        DEDUPED,
        steps=True,
    ),
    Cell(
        "frozen-then-newer",
        "frozen in the middle, and a successor executes another operation",
        interruptions.frozen_then_newer,
        FENCED,
        steps=True,
    ),
    Cell("hung-attempt", "a hung attempt wakes after newer ones of its term", interruptions.hung, DEDUPED, steps=True),
    Cell(
        "hung-in-lane",
        "an abandoned attempt wakes after its lane has advanced",
        interruptions.hung_in_lane,
        FENCED,
        needs_lanes=True,
        steps=True,
    ),
    Cell("query", "the query reports exactly what was applied", faults.query, ALL, needs_query=True),
    Cell(
        "query-after-crash",
        "the query is right after a crash at any step",
        interruptions.query_after_crash,
        ALL,
        needs_query=True,
        steps=True,
    ),
)
