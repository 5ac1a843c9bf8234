"""Programs that do what the first pages of a library's manual show, with the library's own transactions."""

from pathlib import Path

import pytest

from . import harness
from .installing import installed

pytestmark = [pytest.mark.endure, pytest.mark.servers]

PROGRAMS = {"peewee==4.5.6": "lending.py", "sqlmodel==0.0.70": "crews.py", "sqlite-utils==4.4": "recipes.py"}


@pytest.mark.parametrize("apply_on", ["leader", "all"])
@pytest.mark.parametrize("library", PROGRAMS)
async def test_library(tmp_path, library, apply_on):
    path = [installed(library)]
    program = Path(__file__).with_name(PROGRAMS[library])
    await harness.run(program, [path, path], tmp_path, apply_on=apply_on, spare=3)
