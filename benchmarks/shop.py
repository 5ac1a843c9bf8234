"""A shop on SQLAlchemy's ORM. An order loads its customer and three products, and writes eight rows."""

import sqlite3

from sqlalchemy import ForeignKey
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

from fencepost import ApplyContext, schema_sql, with_session

CUSTOMERS = PRODUCTS = 1000
Basket = tuple[int, list[int]]
"""A customer, and the products."""


class Base(DeclarativeBase):
    pass


class Customer(Base):
    __tablename__ = "customers"
    id: Mapped[int] = mapped_column(primary_key=True)
    spent: Mapped[int]


class Product(Base):
    __tablename__ = "products"
    id: Mapped[int] = mapped_column(primary_key=True)
    price: Mapped[int]
    sold: Mapped[int]


class Line(Base):
    __tablename__ = "lines"
    order_id: Mapped[int] = mapped_column(ForeignKey("orders.id"), primary_key=True)
    product_id: Mapped[int] = mapped_column(ForeignKey("products.id"), primary_key=True)
    price: Mapped[int]


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    customer_id: Mapped[int] = mapped_column(ForeignKey("customers.id"))
    lines: Mapped[list[Line]] = relationship()


_NUMBERS = "WITH n(id) AS (SELECT 0 UNION ALL SELECT id + 1 FROM n LIMIT {})"
SCHEMA = f"""{schema_sql(Base.metadata)}
    {_NUMBERS.format(CUSTOMERS)} INSERT INTO customers SELECT id, 0 FROM n;
    {_NUMBERS.format(PRODUCTS)} INSERT INTO products SELECT id, 100 + id, 0 FROM n"""


def basket(number: int) -> Basket:
    return number * 31 % CUSTOMERS, [(number * 7 + each * 101) % PRODUCTS for each in range(3)]


@with_session
def order(session: Session, context: ApplyContext, wanted: Basket) -> int:
    customer, products = session.get_one(Customer, wanted[0]), [session.get_one(Product, each) for each in wanted[1]]
    for product in products:
        product.sold += 1
        customer.spent += product.price
    lines = [Line(product_id=each.id, price=each.price) for each in products]
    session.add(made := Order(customer_id=customer.id, lines=lines))
    session.flush()
    return made.id


def count_orders(db: sqlite3.Connection) -> int:
    return int(db.execute("SELECT count(*) FROM orders").fetchone()[0])
