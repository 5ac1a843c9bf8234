"""A program on the Chinook database. As a script it runs a node, and answers one JSON command a line."""

import asyncio
import json
import sys
from datetime import datetime, timedelta
from decimal import Decimal
from pathlib import Path

from sqlalchemy import Column, ForeignKey, Numeric, Table, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

from fencepost import ApplyContext, FencepostError, Node, NodeSettings, ProposalRejected, SqliteMachine, with_session


class Base(DeclarativeBase):
    pass


class Track(Base):
    __tablename__ = "Track"
    id: Mapped[int] = mapped_column("TrackId", primary_key=True)
    album: Mapped[int] = mapped_column("AlbumId")
    price: Mapped[Decimal] = mapped_column("UnitPrice", Numeric(10, 2))


class Line(Base):
    __tablename__ = "InvoiceLine"
    id: Mapped[int] = mapped_column("InvoiceLineId", primary_key=True)
    invoice: Mapped[int] = mapped_column("InvoiceId", ForeignKey("Invoice.InvoiceId"))
    track: Mapped[int] = mapped_column("TrackId")
    price: Mapped[Decimal] = mapped_column("UnitPrice", Numeric(10, 2))
    quantity: Mapped[int] = mapped_column("Quantity", default=1)


class Invoice(Base):
    __tablename__ = "Invoice"
    id: Mapped[int] = mapped_column("InvoiceId", primary_key=True)
    customer: Mapped[int] = mapped_column("CustomerId")
    date: Mapped[datetime] = mapped_column("InvoiceDate")
    total: Mapped[Decimal] = mapped_column("Total", Numeric(10, 2))
    lines: Mapped[list[Line]] = relationship(cascade="all, delete-orphan")


LISTED = Table(
    "PlaylistTrack",
    Base.metadata,
    Column("PlaylistId", ForeignKey("Playlist.PlaylistId"), primary_key=True),
    Column("TrackId", ForeignKey("Track.TrackId"), primary_key=True),
)


class Playlist(Base):
    __tablename__ = "Playlist"
    id: Mapped[int] = mapped_column("PlaylistId", primary_key=True)
    name: Mapped[str] = mapped_column("Name")
    tracks: Mapped[list[Track]] = relationship(secondary=LISTED)


def change(session: Session, context: ApplyContext, command: tuple[str, int]) -> int:
    """Some customers do not exist, and some tracks cannot be deleted. Those commands break a foreign key."""
    kind, number = command
    tracks = session.scalars(select(Track).where(Track.album == number % 347 + 1).order_by(Track.id)).all()
    if kind == "sell":
        lines = [Line(track=track.id, price=track.price) for track in tracks]
        date = datetime(2026, 1, 1) + timedelta(hours=number)
        made = Invoice(customer=number % 65, date=date, total=sum(line.price for line in lines), lines=lines)
    elif kind == "list":
        made = Playlist(name=f"Liste № {number}", tracks=tracks[:1])
    else:
        for track in tracks if kind == "reprice" else ():
            track.price += Decimal("0.10")
        doomed = {"refund": session.get(Invoice, number % 450), "withdraw": tracks[0]}.get(kind)
        if doomed is not None:
            session.delete(doomed)
        return len(tracks)
    session.add(made)
    session.flush()
    return made.id


async def serve(settings: NodeSettings) -> None:
    machine = SqliteMachine(f"{settings.node_id}.db", schema=Path("schema.sql").read_text(), apply=with_session(change))
    async with Node(settings, machine) as node:
        print("null", flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            name, command = json.loads(line)
            try:
                answer = (await node.propose(tuple(command), id=name)).result
            except ProposalRejected:
                answer = "rejected"
            except FencepostError as error:
                answer = error.code
            print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    asyncio.run(serve(NodeSettings(**json.loads(sys.argv[1]))))
