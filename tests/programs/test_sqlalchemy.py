"""Programs with SQLAlchemy and Alembic, whose models compute random values and times."""

from pathlib import Path

import pytest

from . import harness
from .installing import installed

pytestmark = [pytest.mark.endure, pytest.mark.servers]

HERE = Path(__file__).parent
LIBRARIES = ("SQLAlchemy==2.1.10", "alembic==1.20.1")


async def test_jupyterhub(tmp_path):
    """The new models name columns that the old schema lacks, so the revisions have a release of their own."""
    old, new = (installed(f"jupyterhub=={version}", *LIBRARIES) for version in ("5.4.6", "6.1.1"))
    await harness.run(HERE / "hub.py", [[old], [old, new], [new]], tmp_path)


async def test_optuna(tmp_path):
    old, new = (installed(f"optuna=={version}", *LIBRARIES) for version in ("3.1.1", "5.1.0"))
    await harness.run(HERE / "studies.py", [[old], [new]], tmp_path)
