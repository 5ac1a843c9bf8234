"""Installs a program apart from the tests' own environment."""

import hashlib
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from ..processes import run_process
from ..project.tree import ROOT


def installed(*requirements: str) -> Path:
    """Return a folder for the module path that has these packages and their dependencies. Later runs use it again."""
    key = hashlib.sha256(repr((sys.version, requirements)).encode()).hexdigest()[:8]
    folder = ROOT / "build" / "programs" / f"{requirements[0].replace('==', '-')}-{key}"
    if not folder.exists():
        folder.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=folder.parent) as scratch:
            draft = Path(scratch) / "packages"
            install = [sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--target", draft]
            run_process([*install, *requirements])
            with suppress(OSError):  # Another test may have been quicker.
                draft.rename(folder)
    return folder
