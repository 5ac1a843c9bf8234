"""A text such as "nan" does not reach a typed handler as a number."""

from dataclasses import dataclass
from decimal import Decimal

import msgspec
import pytest
from pydantic import BaseModel

from fencepost import CommandInvalid, Permanent
from fencepost.application.effects import Effect

from ..embedded.effects import call

pytestmark = pytest.mark.slow


@dataclass
class Plain:
    name: str
    amounts: list[Decimal]


class Struct(msgspec.Struct):
    name: str
    amounts: list[Decimal]


class Model(BaseModel):
    name: str
    amounts: list[float]


def effect_of(kind):
    return Effect("pay", "api", kind, str, function=lambda context, payload: payload.name)


@pytest.mark.parametrize("kind", [Plain, Struct, Model])
@pytest.mark.parametrize("text", ["nan", "NaN", "-inf", "Infinity"])
def test_a_handler_gets_no_number_that_is_not_finite(kind, text):
    with pytest.raises(Permanent, match=r"would become the number .* at \$\.amounts\[1\]"):
        call(effect_of(kind), {"name": "a", "amounts": ["1", text]})
    assert call(effect_of(kind), {"name": text, "amounts": ["1"]}) == text


def test_a_decimal_that_is_not_finite_is_not_submitted():
    with pytest.raises(CommandInvalid, match="NaN"):
        effect_of(Plain).encode(Plain("a", [Decimal("nan")]))
