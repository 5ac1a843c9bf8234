"""The leader knows which server has the address of a database, and starts that database's commands only there."""

import pytest

from fencepost.base.errors import ResourceUnavailable
from fencepost.jepsen.sim.effects import QueryableClient, ResourceClient
from fencepost.jepsen.sim.table import SimTable
from fencepost.outbox.capabilities import Occupied
from fencepost.outbox.dispatch import ledger_check
from fencepost.outbox.resource import QueryStatus
from fencepost.resources.common.errors import unavailable
from fencepost.sources.address_watch import ASK_S

from .recovering import causes, state, working_shop

pytestmark = pytest.mark.slow


class Servers:
    """Names the server that the ledger of ``db`` reaches, and the one behind the source's address."""

    def __init__(self, monkeypatch):
        self.ledger = self.address = "old"
        self.source_is_down = False
        self.refuses_logins = False
        self.logins = 0
        """How often a new connection has asked which server has the source's address."""
        self.left = set()
        """The servers whose connections the ledger was told to give up."""
        execute, claim, transact = ResourceClient.execute, SimTable.claim, SimTable._transact

        async def find_server(client, left=""):
            self.left.add(left)
            return self.ledger

        async def execute_there(client, token, holder, attempts):
            if client.name == "db" and attempts[0]._server != self.ledger:
                raise unavailable("db", "another server answers")
            return await execute(client, token, holder, attempts)

        async def claim_there(table, *arguments):
            await claim(table, *arguments)
            table.server = table.reaches = self.address

        async def addressed_server(table):
            self.logins += 1
            if self.refuses_logins:
                raise ResourceUnavailable("too many connections")
            return self.address

        def follow(table, server):
            if getattr(table, "reaches", server) != server:
                table._server, table.reaches = None, server

        async def unless_down(table, work, **options):
            if self.source_is_down:
                raise ResourceUnavailable("the source's role may not connect")
            return await transact(table, work, **options)

        monkeypatch.setattr(ResourceClient, "_find_server", find_server, raising=False)
        monkeypatch.setattr(ResourceClient, "execute", execute_there)
        monkeypatch.setattr(SimTable, "claim", claim_there)
        monkeypatch.setattr(SimTable, "addressed_server", addressed_server)
        monkeypatch.setattr(SimTable, "_transact", unless_down)
        monkeypatch.setattr(SimTable, "follow", follow)


@pytest.fixture
def servers(monkeypatch):
    return Servers(monkeypatch)


@pytest.fixture
def shop(servers):
    with working_shop() as shop:
        shop.database.waited_for = False
        shop.kill("n1")
        shop.work(0)
        yield shop


@pytest.mark.parametrize("new_leader", [False, True])
def test_commands_of_the_database_wait_for_its_source_and_others_go_on(shop, servers, new_leader):
    saved = shop.save_database()
    shop.order("lost", in_s=6)
    shop.order("mail", "mail", in_s=6)
    shop.work()
    if new_leader:
        shop.kill("n1")
    shop.put_database(saved)
    servers.ledger, servers.address, servers.source_is_down = "new", "new", True
    shop.work(15)
    assert (shop.executions(), causes(shop)) == ({"first": 1, "mail": 1}, [("db", "held"), ("shop", "unavailable")])
    assert not shop.call("cluster.accept", name="db", apart=True).done
    assert "until source 'shop' is compared" in shop.call("command.get", id="lost").value["explanation"]
    servers.source_is_down = False
    shop.work()
    assert (state(shop, "lost"), shop.losses()) == ("committed", [("row", "lost"), ("row", "mail")])


def test_unavailable_source_holds_nothing_while_the_server_is_the_same(shop, servers):
    shop.order("later", in_s=6)
    shop.work()
    shop.kill("n1")
    servers.source_is_down = True
    shop.work(12)
    assert shop.executions()["later"] == 1


def test_ledger_that_stays_on_the_old_server_is_held_and_told_to_leave_it(shop, servers):
    servers.address = "new"
    shop.work(ASK_S + 1)
    shop.order("next")
    shop.work(6)
    assert (shop.executions()["next"], causes(shop), servers.left) == (0, [("db", "held")], {"", "old"})
    servers.ledger = "new"
    shop.work()
    assert (shop.executions()["next"], shop.findings()) == (1, [])


def test_scheduled_command_waits_for_the_cancellations_of_a_server_that_has_had_the_address_for_five_seconds(
    shop, servers
):
    shop.database.waited_for = True
    shop.kill("n1")
    shop.order("reminder", "mail", in_s=7)
    shop.work(1.5)
    servers.address = "new"
    shop.run_until(lambda: shop.executions()["reminder"])
    assert shop.node("n1").sources.servers() == {"shop": "new"}


def test_scheduled_commands_cost_no_login(shop, servers):
    shop.database.waited_for = True
    shop.kill("n1")
    for number in range(6):
        shop.order(f"reminder{number}", "mail", in_s=4 + number)
    servers.logins = 0
    shop.work(2 * ASK_S)
    assert (shop.executions()["reminder5"], servers.logins <= 2) == (1, True)


def test_refused_login_does_not_make_the_ledger_leave_its_new_server(shop, servers):
    servers.ledger = servers.address = "new"
    servers.refuses_logins = True
    shop.order("next")
    shop.work(7)
    assert (shop.executions()["next"], causes(shop), "new" in servers.left) == (0, [("db", "held")], False)
    servers.refuses_logins = False
    shop.work()
    assert shop.executions()["next"] == 1
    shop.run_until(lambda: not shop.findings())


def test_refused_login_does_not_keep_the_losses_from_being_checked(shop, servers):
    servers.refuses_logins = True
    assert shop.call("cluster.check_losses").done


def test_ledger_that_has_moved_is_told_at_once_to_leave_its_earlier_server(shop, servers):
    servers.address = ""  # No source shares the database.
    shop.kill("n1")
    shop.work()
    servers.ledger = "new"
    assert shop.call("cluster.check_losses").done
    assert servers.left == {"", "old"}


def test_ledger_that_moves_first_has_the_source_follow_at_once(shop, servers):
    servers.ledger = servers.address = "new"
    shop.order("next")
    shop.work(1)
    assert (shop.executions()["next"], "new" in servers.left) == (1, False)


def test_ledger_that_was_moved_on_purpose_goes_on_only_if_that_is_accepted(shop, servers):
    servers.ledger = "other"
    shop.order("next")
    shop.work(7)
    [finding] = shop.findings()
    assert finding.remedy.endswith("fencepost cluster accept db --apart")
    assert (shop.call("cluster.accept", name="db").value["accepted"], shop.executions()["next"]) == ([], 0)
    assert shop.follow(finding, cancel=False)
    shop.work()
    assert (shop.executions()["next"], shop.findings()) == (1, [])


def test_answer_of_an_older_worker_does_not_make_the_server_count_as_left(shop, servers):
    for servers.ledger in ("", "old"):
        assert shop.call("cluster.check_losses").done
    assert servers.left == {""}


def test_source_is_compared_again_if_the_address_has_moved_only_for_a_moment(shop, servers, monkeypatch):
    monkeypatch.setattr(SimTable, "follow", lambda *_: setattr(servers, "address", "old"))
    servers.address = "other"
    shop.work(ASK_S + 1)
    assert (servers.address, shop.call("cluster.check_losses").done) == ("old", True)


def test_query_names_its_server_and_one_that_fails_has_the_server_checked(shop, servers, monkeypatch):
    async def query_there(client, attempt):
        if attempt._server not in ("", servers.ledger):
            raise unavailable("db", "another server answers")
        return await query(client, attempt)

    def found():
        node, answers = shop.node("n1"), []
        node.process.loop.call_soon(node.effects.acting.ask, node.machine.commands["first"], answers.append)
        shop.work(1)
        return answers[0] and answers[0].found

    query = QueryableClient.query
    monkeypatch.setattr(QueryableClient, "query", query_there)
    shop.work(3)
    assert found() is QueryStatus.APPLIED
    servers.ledger = "other"
    assert found() is None
    shop.work(7)
    assert causes(shop) == [("db", "held")]


def test_check_that_has_let_commands_start_stops_them_when_it_meets_another_server(shop, servers, monkeypatch):
    async def look_up(client, successes, server=""):
        if server == "new" or "first" in [each.operation_id for each in successes]:
            raise Occupied("running handlers have all of its slots")
        return await answer(client, successes, server)

    def one_per_page(*arguments, **options):
        return ([each] for page in latest_finished(*arguments, **options) for each in page)

    answer, latest_finished = ResourceClient._look_up_successes, ledger_check.latest_finished
    shop.order("second")
    shop.work()
    monkeypatch.setattr(ResourceClient, "_look_up_successes", look_up)
    monkeypatch.setattr(ledger_check, "latest_finished", one_per_page)
    servers.address = ""  # No source shares the database, so only the check can hold its commands.
    shop.kill("n1")
    shop.order("before")
    shop.work()
    servers.ledger = "new"
    shop.work(1.5)
    shop.order("after")
    shop.work()
    assert (shop.executions()["before"], shop.executions()["after"]) == (1, 0)
    monkeypatch.setattr(ResourceClient, "_look_up_successes", answer)
    shop.work()
    assert shop.executions()["after"] == 1


def test_source_that_has_become_a_file_holds_no_ledger(shop, servers):
    servers.address, servers.ledger = "", "restarted"
    shop.kill("n1")
    shop.order("next")
    shop.work(3)
    assert shop.executions()["next"] == 1


def test_check_that_waits_for_the_handlers_connections_is_no_outage(shop, monkeypatch):
    async def occupied(client, left=""):
        raise Occupied("running handlers have all of its slots")

    monkeypatch.setattr(ResourceClient, "_find_server", occupied)
    shop.call("cluster.check_losses")
    shop.order("next")
    shop.work(3)
    assert (shop.executions()["next"], shop.findings()) == (0, [])


@pytest.mark.parametrize("method", ["cluster.check_losses", "cluster.redo"])
def test_request_is_answered_from_reads_that_are_newer_than_it(shop, servers, method):
    saved = shop.resources["db"].backup()
    shop.order("lost")
    shop.work(4)
    shop.resources["db"].restore(saved)  # No call fails, and the next sample is a minute away.
    assert shop.call(method, resource="db").done
    assert (shop.executions()["lost"], shop.losses()) == ((1, []) if "redo" in method else (0, [("effect", "lost")]))
    servers.address = "new"  # The source's connection still works, and the ledger has not followed.
    job = shop.call(method, resource="db")
    shop.work(5)
    assert job.tries[-1].answer.error.code == "BUSY"


def test_details_of_a_loss_are_those_of_its_command(shop, monkeypatch):
    saved = shop.save_database()
    shop.order("a", "mail")
    shop.order("b", "mail")
    shop.work()
    shop.put_database(saved)
    shop.work()
    assert "payload" not in shop.call("cluster.losses").value["commands"][0]
    monkeypatch.setattr("fencepost.sources.agreement.repairs.DETAILS_BYTES_MAX", 1)
    after, details = None, ("payload", "result", "submitted_ns", "finished_ns")
    for name in "ba":
        page = shop.call("cluster.losses", details=True, after=after).value
        [listed], shown, after = page["commands"], shop.call("command.get", id=name).value, page["next_after"]
        assert [listed[each] for each in ("id", *details)] == [shown[each] for each in ("id", *details)]
    assert after == 0
