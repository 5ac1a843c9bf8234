"""Ships and their sailors with SQLModel, for the harness. The second release adds a table."""

from contextlib import suppress

from sqlalchemy import Engine, event
from sqlalchemy.exc import IntegrityError
from sqlmodel import Field, Relationship, Session, SQLModel, col, create_engine, func, select

from fencepost import SqliteMachine, with_session


class Ship(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    name: str = Field(unique=True)
    sailors: list["Sailor"] = Relationship(back_populates="ship")  # noqa: UP037  SQLModel reads this at once.


class Sailor(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    name: str = Field(index=True)
    berth: int | None = None
    ship_id: int | None = Field(default=None, foreign_key="ship.id")
    ship: Ship | None = Relationship(back_populates="sailors")


class Port(SQLModel, table=True):
    name: str = Field(primary_key=True)


@event.listens_for(Engine, "connect")
def enforce_keys(connection, record):
    connection.execute("PRAGMA foreign_keys = ON")


def create(path):
    engine = create_engine(f"sqlite:///{path}")
    SQLModel.metadata.create_all(engine, tables=[Ship.__table__, Sailor.__table__])
    with Session(engine) as session:
        session.add(Ship(name="old"))
        session.commit()


@with_session(Session)
def hire(session: Session, context, proposal: tuple[str, int]) -> int:
    name, step = proposal
    ship = session.exec(select(Ship).where(Ship.name == name)).first() or Ship(name=name)
    session.add_all([sailor := Sailor(name=f"{name} {step}", ship=ship), Sailor(name="stowaway", ship=ship)])
    session.commit()
    session.refresh(sailor)
    with suppress(IntegrityError), session.begin_nested():
        session.add(Ship(name="old"))
    session.delete(session.exec(select(Sailor).where(col(Sailor.name).startswith("stow"))).one())
    session.commit()
    sailor.berth = -1
    session.flush()
    session.rollback()
    assert sailor.berth is None
    sailor.berth = session.exec(select(func.count()).select_from(Sailor).join(Ship).where(Ship.name == name)).one()
    return sailor.id


@with_session(Session)
def extend(session: Session, context):
    SQLModel.metadata.create_all(session.connection())
    session.add(Port(name="home"))


@with_session(Session)
def query(session: Session):
    pairs = session.exec(select(Sailor, Ship).join(Ship).limit(5)).all()
    assert [sailor.name.split()[0] == ship.name for sailor, ship in pairs] == [True] * 5


def machine(path, release, **options):
    return SqliteMachine(path, apply=hire, migrations=[extend][:release], **options)


def check(path, answers):
    expected = {key: (name, step + 1) for name, keys in answers.items() for step, key in enumerate(keys)}
    with Session(create_engine(f"sqlite:///{path}")) as session:
        assert {each.id: (each.ship.name, each.berth) for each in session.exec(select(Sailor))} == expected
        assert session.get(Port, "home")
