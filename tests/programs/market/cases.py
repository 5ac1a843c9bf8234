"""Tests of the backend that need the project's settings. ``test_django_backend.py`` runs them in another process."""

import asyncio
import datetime
import importlib
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass
from decimal import Decimal

import pytest
from django.contrib.auth import authenticate
from django.contrib.auth.models import Group, Permission, User
from django.contrib.contenttypes.models import ContentType
from django.contrib.sessions.backends.db import SessionStore
from django.core.exceptions import ImproperlyConfigured
from django.db import IntegrityError, NotSupportedError, connections, transaction
from django.db.models import F, StdDev
from django.db.models.functions import MD5, Random, TruncMonth
from shop.models import Coupon, Customer, Event, Invoice, Line, Order

from fencepost import (
    ApplyContext,
    ConfigurationError,
    Node,
    NodeSettings,
    ProposalRejected,
    SqliteMachine,
    add_django_functions,
    django_migration,
    enqueue_cancel,
    with_django,
)
from fencepost.testing import Cluster, check_state_machine, simulate
from fencepost.testing.cluster.local import free_port

FIRST = django_migration("admin.0001_initial", "auth.0012_alter_user_first_name_max_length", "shop.0001_initial")
SECOND = django_migration("shop.0002_codes")
BYTES_MAX = 1 << 22
EXTRA = """from django.db import migrations
class Migration(migrations.Migration):
    dependencies = [("shop", "0002_codes")]
"""


@with_django
def call(connection, context, function):
    return function()


def make(path, apply=call, migrations=(FIRST, SECOND), **options):
    options = {"on_connect": add_django_functions, "apply_on": "leader"} | options
    return SqliteMachine(path, schema="", apply=apply, migrations=migrations, **options)


def contents(machine):
    with machine.view() as db:
        tables = db.execute("SELECT name, sql FROM sqlite_master WHERE type = 'table' ORDER BY 1").fetchall()
        return [(sql, db.execute(f'SELECT * FROM "{name}"').fetchall()) for name, sql in tables]


class Pair:
    """A leader and a follower without a log. Both replay what the leader has recorded, and must stay equal."""

    def __init__(self, folder, migrations):
        self.machines = [make(folder / name, migrations=migrations) for name in ("leader.db", "follower.db")]
        self.leader, self.follower = self.machines
        for machine in self.machines:
            machine.open()

    def close(self):
        for machine in self.machines:
            machine.close()

    def migrate(self, version):
        with self.leader._recording(BYTES_MAX, migration=version) as take:
            self.leader.migrate(ApplyContext(1, 1, 10**18, version))
            script = take()
        self._replay(SqliteMachine._replay_migration, script, version)

    def apply(self, function, context=None):
        with self.leader._recording(BYTES_MAX) as take:
            result = self.leader.apply(context or ApplyContext(1, 1, 10**18), function)
            script = take()
        self._replay(SqliteMachine._replay, script, 1)
        return result

    def _replay(self, replay, script, version):
        for machine in self.machines:
            replay(machine, ApplyContext(1, 1, 10**18, version), script)
            machine.commit(1, b"bookmark", 1)
        assert contents(self.leader) == contents(self.follower)

    def read(self, function):
        with self.follower.view() as db:
            return with_django(lambda connection: function())(db)

    def groups(self):
        return self.read(lambda: sorted(Group.objects.values_list("name", flat=True)))


@pytest.fixture(scope="module")
def migrated(tmp_path_factory):
    with closing(Pair(tmp_path_factory.mktemp("pair"), [FIRST, SECOND])) as pair:
        pair.migrate(2)
        pair.migrate(3)
        yield pair


@pytest.fixture
def pair(migrated):
    migrated.apply(lambda: [model.objects.all().delete() for model in (Invoice, User, Group)])
    return migrated


def order_for(name, **profile):
    customer = Customer.objects.create(user=User.objects.create_user(name, password="secret"), profile=profile)
    customer.latest = order = Order.objects.create(customer=customer, total=Decimal("1.10"))
    customer.save()
    Line.objects.bulk_create(Line(order=order, amount=amount) for amount in range(600))
    return order


def group(name):
    return Group.objects.create(name=name)


def test_defaults_signals_and_users_reach_the_follower_as_the_leader_made_them(pair):
    made = pair.apply(lambda: order_for("ada"))
    found = pair.read(lambda: Order.objects.select_related("customer").get())
    assert (found.reference, found.changed, found.total) == (made.reference, made.changed, Decimal("1.10"))
    assert (found.customer.id, found.customer.latest_id) == (made.customer.id, made.id)
    entry_time = datetime.datetime.fromtimestamp(10**9, datetime.UTC)
    assert pair.read(lambda: [(each.subject, each.at) for each in Event.objects.all()]) == [(made, entry_time)]
    assert pair.read(lambda: authenticate(username="ada", password="secret")).is_active is True


def test_delete_cascades_through_rows_that_refer_to_each_other(pair):
    pair.apply(lambda: [order_for("ada"), order_for("bob")])
    assert pair.apply(lambda: User.objects.get(username="ada").delete())[0] == 604
    assert pair.read(lambda: (Order.objects.get().customer.user.username, Line.objects.count())) == ("bob", 600)


def test_followers_replay_writes_that_call_the_functions_of_django(pair):
    def change():
        order_for("ada", likes={"tea": 3})
        Order.objects.update(changed=datetime.datetime(2020, 1, 31, 23, 30, tzinfo=datetime.UTC))
        chosen = Order.objects.filter(changed__month=2, customer__profile__likes__tea__gt=2, code__regex="^$")
        return chosen.update(changed=F("changed") + datetime.timedelta(days=30), code=MD5("code"))

    assert pair.apply(change) == 1
    month, code = pair.read(lambda: Order.objects.values_list(TruncMonth("changed"), "code").get())
    assert (month.isoformat(), code[:8]) == ("2020-03-01T00:00:00+01:00", "d41d8cd9")
    assert pair.read(lambda: Line.objects.filter(amount__lt=2).aggregate(it=StdDev("amount"))) == {"it": 0.5}


def test_random_order_is_random_where_it_is_only_read(pair):
    def shuffled():
        return list(Line.objects.order_by("?").values_list("amount", flat=True))

    pair.apply(lambda: order_for("ada"))
    for amounts in (pair.read(shuffled), pair.apply(shuffled)):
        assert amounts != sorted(amounts) == list(range(600))


def protected():
    Invoice.objects.create(order=(order := order_for("ada")))
    order.delete()


@pytest.mark.parametrize(
    ("last", "why"),
    [
        (lambda: group("first"), "^UNIQUE constraint failed: auth_group.name"),
        (lambda: Line.objects.create(order=order_for("ada"), amount=-1), "^CHECK constraint failed"),
        (lambda: Coupon.objects.create(order_id=999), "FOREIGN KEY"),
        (protected, "^Cannot delete some instances of model 'Order'"),
        (lambda: Group.objects.update(name=Random()), r"^RAND\(\) in a statement that writes"),
        (lambda: transaction.on_commit(pytest.fail), "^transaction.on_commit is not allowed.*enqueue"),
        (lambda: connections["default"].cursor().execute("VACUUM"), "^VACUUM is not allowed"),
    ],
)
def test_rejection_undoes_the_whole_proposal_even_after_a_commit(pair, last, why):
    with pytest.raises(ProposalRejected, match=why):
        pair.apply(lambda: (transaction.atomic(group)("first"), last()))
    assert pair.groups() == []


def test_transactions_act_within_the_proposal_on_rows_and_enqueued_commands(pair):
    context = ApplyContext(1, 1, 10**18)

    def add(name):
        enqueue_cancel(context, name)
        group(name)

    def proposal():
        add("a")
        with suppress(IntegrityError):
            group("a")
        with suppress(IntegrityError), transaction.atomic():
            add("undone")
            group("a")
        with transaction.atomic(durable=True):
            add("b")
            with transaction.atomic():
                add("undone")
                transaction.set_rollback(True)
        add("c")
        transaction.rollback()  # No transaction is open.
        transaction.set_autocommit(False)
        add("undone")
        transaction.rollback()
        add("d")
        transaction.commit()
        add("left open")

    pair.apply(proposal, context)
    assert pair.groups() == ["a", "b", "c", "d"]
    assert len(context._close()) == 4


def test_iterator_outlasts_a_rollback(pair):
    def proposal():
        Group.objects.bulk_create(Group(name=name) for name in "abc")
        for each in Group.objects.order_by("id").iterator(chunk_size=1):
            with suppress(IntegrityError), transaction.atomic():
                group("a")
            yield each.name

    assert pair.apply(lambda: list(proposal())) == ["a", "b", "c"]


def test_cursor_can_be_used_again_after_a_rollback(pair):
    def proposal():
        with connections["default"].cursor() as cursor:
            for name in "aab":
                with suppress(IntegrityError), transaction.atomic():
                    cursor.execute("INSERT INTO auth_group (name) VALUES (%s)", [name])

    pair.apply(proposal)
    assert pair.groups() == ["a", "b"]


def test_raw_sql_takes_the_placeholders_of_django_and_does_not_show_our_tables(pair):
    def proposal():
        with (connection := connections["default"]).cursor() as cursor:
            cursor.executemany("INSERT INTO auth_group (name) VALUES (%s || '%%')", ([name] for name in "ab"))
            cursor.executemany("INSERT INTO auth_group (name) VALUES (%(name)s)", [{"name": "c"}])
            cursor.executemany("INSERT INTO auth_group (name) VALUES (%s)", [])
            cursor.execute("SELECT name FROM auth_group WHERE name > %(low)s ORDER BY 1", {"low": "b"})
            assert list(cursor) == [("b%",), ("c",)]
            assert connection.introspection.get_relations(cursor, "shop_line")["order_id"][:2] == ("id", "shop_order")
            return connection.introspection.table_names()

    assert {name.partition("_")[0] for name in pair.apply(proposal)} == {"auth", "django", "shop"}


def test_keys_can_be_checked_before_the_end_of_the_proposal(pair):
    @transaction.atomic
    def add_orphan_and_check():
        Coupon.objects.create(order_id=999)
        connections["default"].check_constraints()

    def proposal():
        with pytest.raises(IntegrityError, match="invalid foreign key"):
            add_orphan_and_check()
        group("a")

    pair.apply(proposal)
    assert pair.groups() == ["a"]


def test_content_type_that_was_rolled_back_is_forgotten(pair):
    def rejected():
        ContentType.objects.filter(model="order").delete()
        order_for("ada")
        raise ProposalRejected("no")

    with pytest.raises(ProposalRejected, match="no"):
        pair.apply(rejected)
    pair.apply(lambda: order_for("bob"))
    assert pair.read(lambda: Event.objects.get().content_type.model) == "order"


def test_queries_on_several_threads_have_their_own_connections_and_cannot_write(pair):
    pair.apply(lambda: group("a"))
    barrier = threading.Barrier(4, timeout=60)

    @transaction.atomic
    def query():
        barrier.wait()
        return connections["default"].connection.db, Group.objects.get().name

    with ThreadPoolExecutor(4) as threads:
        found = list(threads.map(pair.read, [query] * 4))
    assert (len({db for db, _ in found}), {name for _, name in found}) == (4, {"a"})
    with pytest.raises(NotSupportedError, match="writing in a query"):
        pair.read(lambda: group("b"))


async def test_use_outside_the_machine_says_what_to_do(pair):
    lazy = pair.read(Group.objects.all)
    for use in (lambda: list(lazy), lambda: group("a"), transaction.atomic(int)):
        with pytest.raises(ImproperlyConfigured, match="only in a function that with_django wraps"):
            use()


def test_wrapped_functions_can_call_each_other(pair):
    inner = with_django(lambda connection, name: group(name))
    pair.apply(transaction.atomic(lambda: inner(connections["default"], "a")))
    assert pair.groups() == ["a"]


@pytest.mark.parametrize(
    ("options", "error", "remedy"),
    [
        ({"apply_on": "all"}, ProposalRejected, 'pass apply_on="leader"'),
        ({"on_connect": None}, ConfigurationError, "pass on_connect=add_django_functions"),
    ],
)
def test_machine_that_lacks_an_option_names_it(tmp_path, options, error, remedy):
    with closing(make(tmp_path / "a.db", **options)) as machine:
        machine.open()
        with pytest.raises(error, match=remedy):
            machine.apply(ApplyContext(1, 1, 0), pytest.fail)


def test_settings_without_the_engine_are_refused(pair, monkeypatch):
    monkeypatch.setitem(connections.settings["default"], "ENGINE", "django.db.backends.sqlite3")
    with pytest.raises(ConfigurationError, match=r"0 databases have the ENGINE fencepost\.django\.backend"):
        pair.groups()


def test_migration_stops_at_its_names_spares_old_orphans_and_never_goes_back(tmp_path):
    def sql(text):
        return lambda: connections["default"].cursor().execute(text).fetchall()

    def coupons():
        return Permission.objects.filter(codename="add_coupon").count()

    with closing(Pair(tmp_path, [FIRST, SECOND, FIRST])) as pair:
        pair.migrate(2)
        assert pair.read(coupons) == 0
        pair.apply(lambda: Customer.objects.create(user=User.objects.create_user("ada")))
        pair.apply(sql("INSERT INTO shop_order SELECT 1, id, 0, '2020-01-01', id FROM shop_customer"))
        pair.apply(lambda: Line.objects.create(order_id=1, amount=1))
        for machine in pair.machines:
            with closing(sqlite3.connect(machine._path)) as db, db:
                db.execute("INSERT INTO shop_line (order_id, amount) VALUES (999, 2)")
        pair.migrate(3)
        pair.migrate(4)
        assert pair.read(sql("SELECT length(code), (SELECT count(*) FROM shop_line) FROM shop_order")) == [(8, 2)]
        assert pair.read(coupons) == 1


def test_migration_that_has_run_cannot_be_given_other_names(tmp_path):
    with closing(Pair(tmp_path, [django_migration("sessions.0001_initial")])) as pair:
        pair.migrate(2)
    with closing(make(tmp_path / "leader.db", migrations=[django_migration("sessions.0001_initial")])) as same:
        same.open()
    with pytest.raises(ConfigurationError, match=r"migration to version 2 .* is not the one"):
        make(tmp_path / "leader.db", migrations=[SECOND]).open()


@pytest.mark.parametrize("names", [(), ("shop",), ("shop.0002",), ("shop.0001_initial", "shop.zero")])
def test_migration_needs_exact_names(names):
    with pytest.raises(ConfigurationError, match=r"Django has no migration.*\nthe latest ones are.*shop\.0002_codes"):
        django_migration(*names)


SQUASHED = """from django.db import migrations
from importlib import import_module

class Migration(migrations.Migration):
    replaces = [("shop", "0001_initial"), ("shop", "0002_codes")]
    first, second = (import_module("shop.migrations." + name).Migration for _, name in replaces)
    dependencies, operations = first.dependencies, [*first.operations, *second.operations]
"""


def test_names_stay_valid_when_migrations_are_squashed(tmp_path_factory, request):
    squashed = request.config.rootpath / "shop/migrations/0001_all.py"
    squashed_name = []
    steps = [FIRST, lambda db, context: squashed_name[0](db, context)]
    with closing(Pair(tmp_path_factory.mktemp("halfway"), steps)) as halfway:
        halfway.migrate(2)
        squashed.write_text(SQUASHED)
        request.addfinalizer(squashed.unlink)
        importlib.invalidate_caches()
        squashed_name.append(django_migration("shop.0001_all"))
        halfway.migrate(3)
        assert halfway.read(Coupon.objects.count) == 0
    with closing(Pair(tmp_path_factory.mktemp("new"), [django_migration("shop.0002_codes")])) as new:
        new.migrate(2)
        assert new.read(Coupon.objects.count) == 0


def test_name_of_a_deleted_migration_moves_to_removed(tmp_path, request):
    extra = request.config.rootpath / "shop/migrations/0003_extra.py"
    extra.write_text(EXTRA)
    importlib.invalidate_caches()
    try:
        with closing(Pair(tmp_path, [FIRST, django_migration("shop.0003_extra")])) as pair:
            pair.migrate(2)
            pair.migrate(3)
    finally:
        extra.unlink()
    with pytest.raises(ConfigurationError, match=r"no migration shop\.0003_extra") as raised:
        django_migration("shop.0003_extra")
    assert "removed=[" in raised.value.next_step
    steps = [FIRST, django_migration(removed=["shop.0003_extra"])]
    with closing(Pair(tmp_path, steps)) as reopened:
        assert reopened.read(Coupon.objects.count) == 0
    (tmp_path / "new").mkdir()
    with closing(Pair(tmp_path / "new", steps)) as new:
        new.migrate(2)
        new.migrate(3)
        assert new.read(User.objects.count) == 0


@dataclass
class SignUp:
    name: str


@with_django
def sign_up(connection, context, proposal: SignUp) -> datetime.datetime:
    with transaction.atomic():
        return order_for(proposal.name).changed


@with_django
def changes(connection):
    return list(Order.objects.order_by("id").values_list("changed", flat=True))


async def test_node_starts_empty_and_takes_its_codecs_from_the_annotations(tmp_path):
    peer, client = (f"127.0.0.1:{free_port()}" for _ in range(2))
    settings = NodeSettings(cluster_id="c", node_id="n1", data_dir=tmp_path / "n1", peer=peer, client=client)
    async with Node(settings, make(tmp_path / "a.db", sign_up)) as node:
        changed = await node.propose(SignUp("ada"))
        with pytest.raises(ProposalRejected, match=r"^UNIQUE constraint failed: auth_user\.username"):
            await node.propose(SignUp("ada"))
        assert await asyncio.gather(*(node.read(changes) for _ in range(20))) == [[changed.result]] * 20


def test_simulated_cluster_keeps_its_answers_through_a_change_of_leader():
    async def failover():
        async with Cluster(3, machine=lambda path: make(path, sign_up)) as cluster:
            old = await cluster.leader()
            first = await cluster.nodes[old].propose(SignUp("ada"), id="ada")
            cluster.partition(old)
            new = cluster.nodes[await cluster.leader()]
            assert (await new.propose(SignUp("ada"), id="ada")).result == first.result
            second = await new.propose(SignUp("bob"))
            cluster.heal()
            for node in cluster.nodes.values():
                assert await node.read(changes) == [first.result, second.result]

    simulate(failover(), seed=1)


def test_check_state_machine_accepts_random_keys():
    @with_django
    def log_in(connection, context, name: str) -> str:
        (session := SessionStore()).update({"name": name})
        session.create()
        return session.session_key

    steps = [django_migration("sessions.0001_initial")]
    check_state_machine(lambda path: make(path, log_in, steps), ["ada", "bob"], other_processes=False)
