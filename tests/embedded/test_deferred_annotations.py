"""Programs whose annotations Python evaluates only on demand."""

from dataclasses import dataclass
from typing import TYPE_CHECKING
lazy from decimal import Decimal

import pytest

from fencepost import ConfigurationError, SqliteMachine
from fencepost.machines.protocols import takes_context

from .effects import effect

if TYPE_CHECKING:
    from sqlite3 import Connection

    from fencepost import ApplyContext, EffectContext


@dataclass
class Charge:
    amount: Decimal


type Charges = list[Charge]


def test_an_effect_needs_only_the_types_of_its_payload_and_result():
    def total(context: EffectContext, charges: Charges) -> Decimal:
        return sum(each.amount for each in charges)

    assert effect(total)._typed([{"amount": "0.10"}]) == [Charge(Decimal("0.10"))]


def test_a_payload_type_that_only_a_type_checker_imports_is_refused():
    def use(context, payload: Connection) -> None: ...

    with pytest.raises(ConfigurationError, match=r"payload annotation .* cannot be read: name 'Connection'"):
        effect(use)._typed({})


def test_the_form_of_apply_is_found_without_its_types(tmp_path):
    class Counter:
        def apply(self, context: ApplyContext, amount: int) -> None: ...

    def deposit(db: Connection, context: ApplyContext, amount: int) -> None: ...

    assert takes_context(Counter())
    assert takes_context(SqliteMachine(tmp_path / "db", schema="CREATE TABLE t (x)", apply=deposit))
