"""A lending library with peewee, for the harness. The second release adds a table and a column."""

import datetime
from contextlib import contextmanager, suppress

import peewee
from playhouse.migrate import SqliteMigrator, migrate

from fencepost import SqliteMachine

database = peewee.SqliteDatabase(None)
OPENING = datetime.date(2020, 1, 1)


@contextmanager
def lent(db):
    database._state.set_connection(db)
    try:
        yield
    finally:
        database.dispose()


class Member(database.Model):
    name = peewee.CharField(unique=True)
    visits = peewee.IntegerField(default=0)


class Loan(database.Model):
    member = peewee.ForeignKeyField(Member, backref="loans", on_delete="CASCADE")
    title = peewee.TextField()
    due = peewee.DateField()


class Shelf(database.Model):
    label = peewee.CharField(index=True)


def create(path):
    database.init(path)
    with database:
        database.create_tables([Member, Loan])
        Member.create(name="old")


def borrow(db, context, proposal: tuple[str, int]) -> int:
    name, step = proposal
    due = OPENING + datetime.timedelta(step)
    with lent(db):
        member, _ = Member.get_or_create(name=name)
        with database.atomic():
            loan = Loan.create(member=member, title="untitled", due=due)
            with suppress(peewee.IntegrityError), database.atomic():
                Loan.create(member=member, title="undone with its block", due=due)
                Member.create(name="old")
            with database.atomic() as inner:
                Loan.delete().where(Loan.id >= loan.id - 1).execute()
                inner.rollback()
                loan.title = f"volume {step}"
                loan.save()
        for each in Member.select().where(Member.name << [name, "old"]).iterator():
            with suppress(KeyError), database.atomic():
                Member.update(visits=-1).where(Member.id == each.id).execute()
                raise KeyError
        guest = Member.create(name="guest")
        Loan.insert_many([{"member": guest, "title": title, "due": due} for title in "ab"]).execute()
        guest.delete_instance()
        Member.update(visits=Member.visits + 1).where(Member.id == member.id).execute()
        assert member.loans.where(Loan.due.year >= OPENING.year).count() == step + 1
        return loan.id


def extend(db, context):
    with lent(db), database.atomic():
        database.create_tables([Shelf])
        migrator = SqliteMigrator(database)
        migrate(migrator.add_column("loan", "note", peewee.TextField(null=True)), migrator.drop_not_null("loan", "due"))


def query(db):
    with lent(db), database.atomic():
        counted = Member.select(Member, peewee.fn.COUNT(Loan.id).alias("total")).join(Loan).group_by(Member)
        assert {each.total - each.visits for each in counted} == {0}
        assert all(len(each.loans) == each.visits for each in peewee.prefetch(Member.select(), Loan.select()))
        assert [each.dest_table for each in database.get_foreign_keys("loan")] == ["member"]


def machine(path, release, **options):
    migrations = [extend][:release]
    return SqliteMachine(path, apply=borrow, migrations=migrations, on_connect=database._load_functions, **options)


def check(path, answers):
    database.init(path)
    expected = {key: (name, f"volume {step}") for name, keys in answers.items() for step, key in enumerate(keys)}
    assert {each.id: (each.member.name, each.title) for each in Loan.select(Loan, Member).join(Member)} == expected
    assert {each.name: each.visits for each in Member} == {"old": 0} | {name: len(answers[name]) for name in answers}
    assert Loan.select().count() == len(expected)
