"""Which nodes the commands show and ask: the members, whatever the endpoints are."""

import asyncio
import socket
from dataclasses import dataclass, field

import pytest
from msgspec.structs import replace

from fencepost.api.findings import findings_of
from fencepost.base.errors import NoEndpoint, NoLeader, TlsFailed
from fencepost.cli.advice import advise, way_to_a_leader
from fencepost.cli.commands.health.cluster_view import ClusterView
from fencepost.cli.commands.health.leadership import leader_of, require_leader
from fencepost.cli.commands.health.status_notes import size_text, warnings
from fencepost.cli.commands.health.survey import GLANCE_S, survey
from fencepost.client.settings import ClientSettings

from .nodes import CLUSTER, THREE, Cluster, unused_address
from .running import run, run_json
from .statuses import peers, status_maker

REFUSED = NoEndpoint("connection refused")._after({"a:1": ConnectionRefusedError()})
FROZEN = NoEndpoint("no answer within 2 s")._after({"a:1": TimeoutError()})
SILENT = {"subject": "node", "name": "n3", "severity": "attention", "cause": "silent", "message": "n3 is silent"}


@pytest.fixture(scope="module")
def node(running_trio):
    return status_maker(running_trio)


@pytest.fixture
def two(node):
    """n1 leads and n2 follows. Both know the address of n3, which is down."""
    lost = peers("n3", connected=False)
    return {
        "n1:1": node("n1", "leader", 5, "n1", peers=peers("n2") | lost),
        "n2:1": node("n2", "follower", 5, "n1", peers=peers("n1") | lost),
    }


def rows(*arguments, **options):
    def standing(each):
        return "member" if each.member else "left over" if each.left_over else each.part or "unknown"

    return [f"{each.address} {each.node} {standing(each)}" for each in ClusterView(*arguments, **options).nodes]


# -- the view ---------------------------------------------------------------------------------------


def test_the_order_does_not_depend_on_which_node_answered_first(two):
    for answers in (two, dict(reversed(two.items()))):
        assert [each.node_id for each in ClusterView(answers, ["n1:1", "n2:1"]).statuses] == ["n1", "n2"]


def test_a_silent_endpoint_is_named_by_its_address_or_else_left_over(two):
    answers = {"old:1": REFUSED, "n3:1": FROZEN, **two}
    assert rows(answers) == ["old:1  left over", "n3:1 n3 member", "n1:1 n1 member", "n2:1 n2 member"]
    assert rows(answers, ["n2:1", "old:1"]) == [
        "n2:1 n2 member",
        "old:1  left over",
        "n1:1 n1 member",
        "n3:1 n3 member",
    ]
    assert rows(answers, guessed=True) == rows(answers)[1:], "nobody has named a default endpoint"


def test_localhost_is_the_address_of_loopback(node):
    leads = node("n1", "leader", 5, "n1", voters=["n1", "n2"], peers=peers("n2", client_address="127.0.0.1:2"))
    assert rows({"n1:1": leads, "localhost:2": REFUSED}) == ["n1:1 n1 member", "localhost:2 n2 member"]


def test_an_endpoint_is_not_left_over_while_it_could_be_a_missing_members(node, two):
    unmet = {"n1:1": node("n1", "leader", 5, "n1", peers=peers("n2")), "n2:1": node("n2", "follower", 5, "n1")}
    view = ClusterView({**unmet, "x:1": REFUSED})
    assert [(each.node, each.left_over, each.remark, each.failure) for each in view.nodes[2:]] == [
        ("", False, "it may be n3", "connection refused"),
        ("n3", False, "", "no node knows its client address"),
    ]
    assert rows({**unmet, "x:1": REFUSED, "y:1": REFUSED}, usual={"n3": "x:1"})[2:] == [
        "x:1 n3 member",
        "y:1  left over",
    ]
    tunnels = {"t:1": two["n1:1"], "t:2": two["n2:1"], "t:3": REFUSED}
    assert rows(tunnels)[2:] == ["t:3  unknown", "n3:1 n3 member"]
    assert rows({"a:1": REFUSED, "b:1": FROZEN}, guessed=True) == ["a:1  unknown", "b:1  unknown"]


def test_without_a_leader_the_membership_comes_from_the_newest_log_not_the_highest_term(node):
    behind = node("n1", "candidate", 9, "", commit_index=4, last_index=30)
    ahead = node("n2", "follower", 8, "", commit_index=7, last_index=7, voters=["n1", "n2", "n4"])
    wiped = node("n4", "follower", 0, "", commit_index=99, history={"excluded": "wiped"})
    assert ClusterView({"n1:1": behind, "n2:1": ahead, "n4:1": wiped}).members == ["n1", "n2", "n4"]


def test_a_removed_node_that_runs_neither_deposes_the_leader_nor_causes_warnings(node, two):
    removed = node("n0", "candidate", 9, "", voters=["n0", "n1"], definitions_digest="old", commit_index=1)
    view = ClusterView({"n0:1": removed, **two})
    assert (view.nodes[0].left_over, leader_of(view).confirmed, list(warnings(view))) == (True, True, [])


def test_a_node_of_another_cluster_is_left_over_even_with_a_members_id_and_address(node, two):
    view = ClusterView({"n3:1": node("n3", "leader", 9, "n3", cluster_id="other", confirmed=True), **two})
    assert (view.nodes[0].left_over, leader_of(view).node) == (True, "n1")
    assert view.of_member("n3").failure == "n3 of the cluster other answers at its address"
    assert [each.partition(":")[0] for each in warnings(view)] == ["the endpoints belong to different clusters"]


def test_a_node_of_another_founding_is_not_left_over_because_it_may_have_the_data(node, two):
    older = node("n0", "follower", 1, "", voters=["n0"], history={"origin": "founding on Monday"})
    view = ClusterView({"n0:1": older, **two})
    assert not view.nodes[0].left_over
    assert any("n0 from the founding on Monday" in each for each in warnings(view))


@pytest.mark.parametrize(
    ("link", "heard_by"),
    [
        ({"last_contact_s": 59.0}, "n1"),
        ({"last_contact_s": 60.0}, ""),
        ({"last_contact_s": None}, ""),
        ({"last_contact_s": 0.1, "connected": False}, ""),
        pytest.param({}, "n1", id="a leader of 0.6.0"),
    ],
)
def test_an_unreachable_member_is_up_if_the_leader_has_heard_it_within_the_election_timeout(node, link, heard_by):
    answers = {
        "n1:1": node("n1", "leader", 5, "n1", peers=peers("n3", **link)),
        "n2:1": node("n2", "follower", 5, "n1", peers=peers("n3")),
        "n3:1": FROZEN,
    }
    assert ClusterView(answers, ["n1:1"]).of_member("n3").heard_by == heard_by
    assert not ClusterView(answers).of_member("n3").is_up, "an endpoint must answer"


@pytest.mark.parametrize("error", [FROZEN, TlsFailed("the certificate is not valid for that name")])
def test_a_leader_behind_a_tunnel_is_not_gone(node, error):
    view = ClusterView({"t:1": node("n2", "follower", 5, "n1", peers=peers("n1")), "n1:1": error}, ["t:1"])
    assert require_leader(view).evidence(view).endswith("named by 1 of 3 voters, but this client cannot reach it")


def test_a_leader_that_only_its_lease_confirms_says_so(node):
    view = ClusterView({"n1:1": node("n1", "leader", 5, "n1", confirmed=True)})
    assert leader_of(view).evidence(view) == (
        "leader n1 in term 5, confirmed by its lease: a majority of the 3 voters has just answered it"
    )


# -- advice -----------------------------------------------------------------------------------------


def test_advice_starts_a_dead_voter_and_no_frozen_removed_or_foreign_node(node, tmp_path):
    for file, cluster, name in (("a", CLUSTER, "n0"), ("b", CLUSTER, "n2"), ("c", "other", "n3"), ("d", CLUSTER, "n3")):
        (tmp_path / f"{file}.toml").write_text(f'cluster.id = "{cluster}"\nnode.id = "{name}"')
    alone = node("n1", "candidate", 5, "", peers=peers("n2", "n3"))
    view = ClusterView({"n0:1": REFUSED, "n1:1": alone, "n2:1": FROZEN, "n3:1": REFUSED})
    assert way_to_a_leader(view, [tmp_path]) == (
        "a majority needs 2 of the 3 voters; look for a frozen process, a stopped machine or a cut network at: n2; "
        f"start those that are down: n3. "
        f"Start one with the program that embeds it, or else:  fencepost node start --config {tmp_path}/d.toml"
    )


def test_left_over_endpoints_do_not_count_against_the_majority(node):
    up = {f"{name}:1": node(name, "follower", 5, "") for name in THREE}
    with pytest.raises(NoLeader) as raised:
        require_leader(ClusterView(up | {f"old:{port}": REFUSED for port in range(1, 5)}))
    advise(raised.value, [], [])
    assert raised.value.next_step.startswith("a majority of the voters is up")


def test_if_no_endpoint_reacts_nobody_is_told_to_start_a_node():
    error = NoEndpoint("no node")._after({"a:1": TimeoutError(), "b:1": TimeoutError()})
    advise(error, ["a:1", "b:1"], [])
    assert error.next_step.startswith("2 of 2 endpoints do not answer. Look for a frozen process")


def test_a_silent_member_that_runs_is_not_to_be_started(node):
    def remedy(**own):
        leads = node("n1", "leader", 5, "n1", findings=[SILENT | {"remedy": "start it"}])
        view = ClusterView({"n1:1": leads} | ({"n3:1": node("n3", "follower", 0, "", **own)} if own else {}))
        return next(each.remedy for each in view.findings() if each.cause == "silent")

    assert remedy() == "start it"
    assert remedy(history={}).startswith("it runs, so check the network")
    assert "a restart does not help" in remedy(history={"excluded": "wiped"})
    old = node("n1", "leader", 5, "n1", findings=[SILENT | {"remedy": "start it"}], history={"conflicts": {"n3": "x"}})
    assert "a restart does not help" in findings_of(old)[0].remedy


# -- who is asked -----------------------------------------------------------------------------------


@dataclass
class Network:
    """An address without an answer hangs until the question is given up."""

    answers: dict
    asked: dict = field(default_factory=dict)

    async def ask(self, request, *, endpoint, timeout_s):
        self.asked[endpoint] = timeout_s
        if endpoint not in self.answers:
            await asyncio.Event().wait()
        if isinstance(answer := self.answers[endpoint], Exception):
            raise answer
        return answer

    async def survey(self, *endpoints, limit_s=30, probing=False):
        settings = ClientSettings(endpoints=endpoints, sources={"endpoints": "flag"})
        async with asyncio.timeout(20):
            return await survey(self, settings, limit_s, probing=probing)


async def test_a_removed_node_leads_to_members_that_it_does_not_know(node, two):
    removed = node("n0", "follower", 1, "", voters=["n0", "n2"], peers=peers("n2"), commit_index=1)
    view = await Network({"n0:1": removed, **two, "n3:1": REFUSED}).survey("n0:1")
    assert [(each.node, each.member, each.failure) for each in view.nodes] == [
        ("n0", False, ""), ("n1", True, ""), ("n2", True, ""), ("n3", True, "connection refused"),
    ]  # fmt: skip


async def test_a_probe_asks_only_its_single_endpoint_and_others_briefly(two):
    network = Network({**two, "n3:1": REFUSED})
    await network.survey("n1:1", probing=True)
    assert network.asked == {"n1:1": 30}
    await network.survey("n1:1", "n2:1", probing=True)
    assert network.asked == {"n1:1": 30, "n2:1": 30, "n3:1": GLANCE_S}


async def test_members_that_answer_through_tunnels_are_not_awaited_at_their_own_addresses(node, two):
    class LateTunnel(Network):
        async def ask(self, request, *, endpoint, timeout_s):
            if endpoint == "t:3":
                await dialled.wait()
            elif endpoint == "n3:1":
                dialled.set()
            return await super().ask(request, endpoint=endpoint, timeout_s=timeout_s)

    dialled = asyncio.Event()
    network = LateTunnel({"t:1": two["n1:1"], "t:2": two["n2:1"], "t:3": replace(two["n2:1"], node_id="n3")})
    view = await network.survey("t:1", "t:2", "t:3", limit_s=0.04)
    assert [each.is_up for each in view.nodes] == [True] * 3
    assert list(network.asked) == ["t:1", "t:2", "n3:1", "t:3"]


# -- the commands -----------------------------------------------------------------------------------


def test_a_left_over_endpoint_fails_no_check_and_a_member_that_is_no_endpoint_does(trio, degraded):
    def live(*endpoints):
        code, body = run_json("check", "live", "--endpoints", ",".join(endpoints))
        return code, [(row["node"], row["ok"]) for row in body["items"]]

    at = trio.addresses
    assert live(at["n1"], unused_address()) == (0, [("n1", True), (None, True), ("n2", True), ("n3", True)])
    at = degraded.addresses
    assert live(at["n1"], at["n2"]) == live(*at.values()) == (8, [("n1", True), ("n2", True), ("n3", False)])
    assert live(at["n1"]) == (0, [("n1", True)])


def test_checks_pass_if_the_members_own_addresses_cannot_be_reached(trio):
    with socket.create_server(("127.0.0.1", 0)) as mute:
        far = {"client_address": f"127.0.0.1:{mute.getsockname()[1]}"}
        trio.tap.rewrite["status"] = lambda each: each | {"peers": {k: v | far for k, v in each["peers"].items()}}
        two = ("--endpoints", f"{trio.addresses['n1']},{trio.addresses['n2']}", "--timeout", "300ms")
        result = run("check", "live", *two)
    assert (result.exit_code, "n2 has just heard from it" in result.stdout) == (0, True)


@pytest.mark.slow
@pytest.mark.parametrize("line", ["wait --for leader", "wait --for node=n1:caught-up", "check ready"])
def test_a_command_says_so_if_it_reaches_only_a_follower(trio, line):
    far = {"client_address": (address := unused_address())}

    def rewrite(status):
        return status | {"leader_client_address": address, "peers": {k: v | far for k, v in status["peers"].items()}}

    trio.tap.rewrite["status"] = rewrite
    result = run(*line.split(), "--endpoints", trio.addresses["n1"], "--timeout", "1s")
    said = result.stdout + result.stderr
    assert (result.exit_code, f"cannot reach the leader n2 ({address}): connection refused" in said) == (8, True), said


@pytest.mark.parametrize(
    ("member", "shown"),
    [({"silent_s": 7.9}, "? over 7 s ago"), ({"silent_s": None}, "5 never")],
)
def test_a_member_that_fell_silent_before_the_election_was_not_never_heard(trio, member, shown):
    def rewrite(body):
        body["members"][0] |= {"last_contact_s": None, "behind": 5, **member}
        return body

    trio.tap.rewrite["member.list"] = rewrite
    assert " ".join(run("member", "list", "--endpoints", trio.endpoints).stdout.splitlines()[1].split()[6:]) == shown


def test_check_health_does_not_call_a_silent_node_ok(trio):
    trio.tap.rewrite["status"] = lambda each: each | {"findings": [SILENT | {"remedy": "look"}]}
    result = run("check", "health", "--endpoints", trio.endpoints)
    lines = [" ".join(line.split()) for line in result.stdout.splitlines()]
    assert (result.exit_code, lines[2:]) == (0, ["node n3 warning n3 is silent", "node n3: remedy: look"])
    tsv = run("check", "health", "--endpoints", trio.endpoints, "-o", "tsv").stdout
    assert tsv.splitlines()[2] == "node n3\ttrue\tn3 is silent"


@pytest.mark.slow
def test_a_new_leader_knows_how_long_its_predecessor_has_been_away(tmp_path):
    with Cluster(tmp_path, THREE, definitions="") as cluster:
        cluster.stop("n3")
        cluster.call("cluster.transfer_leader", target="n1")
        assert cluster.call("member.list")["members"][2]["silent_s"] >= 0


def test_sizes_are_one_word():
    assert list(map(size_text, (None, 512, 3 << 19, 5 << 30))) == [None, "0.5KiB", "1.5MiB", "5.0GiB"]
